// Package flight fits the bytes that a sender has in flight to the rate of its link.
//
// TCP alone fills every buffer on its way, and a home router's buffer can hold many seconds. The
// window keeps a round trip below twice its length on an idle link, plus maxQueue.
package flight

import "time"

const (
	// MinWindow is one small frame.
	MinWindow = 16 << 10
	// maxWindow is enough for 1 Gbit/s over 130 ms.
	maxWindow = 16 << 20
	// firstWindow takes half a second at 2 Mbit/s.
	firstWindow = 128 << 10
	maxQueue    = 100 * time.Millisecond
)

// Time counts from any fixed moment.
type Time = time.Duration

// Window tracks frames that are acknowledged in order. It reads no clock. The zero value is ready.
type Window struct {
	limit    int
	inFlight int
	idleTrip time.Duration
	frames   []frame // oldest first
}

type frame struct {
	number      uint64
	size, ahead int // ahead of it in flight
	sentAt      Time
}

// Limit returns the bytes that may be in flight.
func (w *Window) Limit() int {
	if w.limit == 0 {
		return firstWindow
	}
	return w.limit
}

// IsFull reports whether the next frame must wait.
func (w *Window) IsFull() bool { return w.inFlight >= w.Limit() }

// FrameSize returns a size for the next frame, so that several are in flight.
func (w *Window) FrameSize() int { return max(w.Limit()/8, MinWindow) }

// RoundTrip returns the time of a frame that waits for no other; 0 before the first acknowledgement.
func (w *Window) RoundTrip() time.Duration { return w.idleTrip }

// Sent notes a frame. Numbers must ascend.
func (w *Window) Sent(now Time, number uint64, size int) {
	w.frames = append(w.frames, frame{number, size, w.inFlight, now})
	w.inFlight += size
}

// Acked notes that the frames up to number have arrived.
func (w *Window) Acked(now Time, number uint64) {
	for ; len(w.frames) > 0 && w.frames[0].number <= number; w.frames = w.frames[1:] {
		f := w.frames[0]
		w.inFlight -= f.size
		trip := max(now-f.sentAt, 1)
		// If somebody else fills the queue, the window shrinks to one frame, whose time then becomes the new standard.
		if f.ahead == 0 || trip < w.idleTrip {
			w.idleTrip = trip
		}
		target := 2*w.idleTrip + maxQueue
		fits := int(min(float64(f.ahead+f.size)*float64(target)/float64(trip), maxWindow))
		if trip > target || fits > w.Limit() {
			w.limit = max(fits, MinWindow)
		}
	}
}
