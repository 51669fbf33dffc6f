package core

import "agentdrive/internal/flight"

// Behind a tunnel, half a second of writes can take minutes to send. So a client with Config.Tunnel
// bounds its buffers by the rate of the link, and has so little of its log in flight that a Renew gets through.
const (
	// tunnelWindows of the link's windows are buffered. They take about two seconds.
	tunnelWindows = 8
	// minTunnelBuffer holds two of the kernel's largest writes.
	minTunnelBuffer = 5 << 19
	tunnelStallAge  = Time(5e9)

	tunnelPrefetchIdle = Time(60e9)
)

// TunnelWindow reports the flight.Window of the blocks.
type TunnelWindow struct{ Bytes int }

// StreamProgress reports that bytes have arrived from a stream's server, perhaps of a long frame.
type StreamProgress struct{ Stream uint64 }

func (TunnelWindow) event()   {}
func (StreamProgress) event() {}

// bufferLimit lowers a limit in bytes to what a tunnel can take.
func (c *Client) bufferLimit(usual int) int {
	if !c.cfg.Tunnel {
		return usual
	}
	return min(usual, max(tunnelWindows*max(c.wb.buf.tunnelWindow, c.log.flight.Limit()), minTunnelBuffer))
}

// ageLimit replaces the age from which unacknowledged changes stall new ones.
func (c *Client) ageLimit(usual Time) Time {
	if c.cfg.Tunnel {
		return tunnelStallAge
	}
	return usual
}

// idleLimit is longer behind a tunnel, where one fetch can outlast prefetchIdle. Without its history, the prefetcher would repeat that fetch.
func (p *prefetcher) idleLimit() Time {
	if p.c.cfg.Tunnel {
		return tunnelPrefetchIdle
	}
	return prefetchIdle
}

func (lg *opLog) frameLimit() int {
	if lg.c.cfg.Tunnel {
		return min(logFrameBytes, lg.flight.FrameSize())
	}
	return logFrameBytes
}

// isFlightFull leaves the log a share of the blocks' window. Its own window shrinks while blocks fill the link's queue.
func (lg *opLog) isFlightFull() bool {
	const logShare = 4
	return lg.flight.IsFull() && lg.bytes-lg.unsent >= lg.c.wb.buf.tunnelWindow/logShare
}

func (lg *opLog) noteFlight(bytes int) {
	if lg.c.cfg.Tunnel {
		lg.flight.Sent(flight.Time(lg.c.now), lg.sent, bytes)
	}
}

func (ses *session) onProgress(ev StreamProgress) {
	if ev.Stream == ses.stream {
		ses.lastFrameAt = ses.c.now
	}
}
