package core

import (
	"testing"

	"agentdrive/internal/flight"
	"agentdrive/metaserver/meta"
)

func behindTunnel(c *Config) { c.Tunnel = true }

func TestTunnelLimitsTheLogInFlight(t *testing.T) {
	const files = 200
	h := withWriteLeases(t, behindTunnel)
	for i := range meta.Ino(files) {
		h.hold(meta.LeaseWrite, regular(100+i, 0, 1))
		h.write(100+i, 0, 4000)
	}
	id := h.request(SyncAll{})
	if sent := h.c.log.bytes - h.c.log.unsent; sent == 0 || sent > new(flight.Window).Limit()+flight.MinWindow {
		t.Fatalf("%d of %d bytes are in flight", sent, h.c.log.bytes)
	}
	for range files {
		h.ackLog()
	}
	h.wantResult(id)
}

// With a block for each file, a round trip would carry only MaxPuts files.
func TestSmallFilesShareABlockWhileTheLogWaits(t *testing.T) {
	h := withCredit(t, behindTunnel, func(c *Config) { c.BlockSize = 1 << 20 })
	ino := meta.Ino(100)
	copyFile := func(size int) {
		ino++
		h.hold(meta.LeaseWrite, regular(ino, 0, 1))
		h.write(ino, 0, size)
		h.wantResult(h.request(&meta.SetAttr{Ino: ino, Set: meta.SetMtime, Mtime: 1}))
	}
	for range 50 {
		copyFile(4000)
	}
	if !h.c.log.isFlightFull() {
		t.Fatal("the log does not wait")
	}
	for range 5 {
		copyFile(30_000)
	}
	h.advance(h.c.cfg.DirtyAge)
	if p := h.put(); len(p.Data) != 5*30_000 {
		t.Errorf("a block of %d bytes", len(p.Data))
	}
}

func TestTunnelKeepsAStreamOnlyWhileBytesArrive(t *testing.T) {
	h := withLeases(t, behindTunnel)
	stream := h.c.ses.stream
	h.request(&meta.GetAttr{Ino: 10})
	for range 30 {
		h.advance(1e9)
		h.step(StreamProgress{stream})
	}
	if h.c.ses.stream != stream || len(h.c.ses.renewals) < 5 {
		t.Fatalf("behind a long reply: stream %d, and %d renewals", h.c.ses.stream, len(h.c.ses.renewals))
	}
	h.advance(h.c.ses.silenceLimit())
	if h.c.ses.stream == stream {
		t.Error("a silent stream is kept")
	}
}

func TestNoMapPrefetch(t *testing.T) {
	const files = 32
	h := withLeases(t, func(c *Config) { c.NoMapPrefetch = true })
	h.step(ClusterVersion{meta.ClusterV2})
	h.hold(meta.LeaseRead, dirAttr(1))
	for i := range meta.Ino(files) {
		h.hold(meta.LeaseRead, regular(10+i, 100, 3))
		h.c.leases.nodeOf(10 + i).parent = 1
	}
	for i := range meta.Ino(files) {
		h.readVia(10+i, mapOf(regular(10+i, 100, 3), pattern(0, 100))) // with one request
	}
	h.wantQuiet("after the reads")
}
