package server

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// A block that is still queued later, here because no pass deletes it, is not about to be freed.
func TestStatFSReportsRecentGarbage(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	want := func(bytes uint32) {
		t.Helper()
		if got := se.do(&meta.StatFS{}).(*meta.StatFSResult).Garbage; got != uint64(bytes) {
			t.Errorf("%d bytes of garbage, want %d", got, bytes)
		}
	}
	f, g := se.file("f"), se.file("g")
	a, b := se.publish(f, chunk.BlockID{1}, 1, 2, 3), se.publish(g, chunk.BlockID{2}, 1, 2, 3)
	want(0)
	se.free(f, a)
	want(a.Len)
	w.clock.SetWall(w.clock.Now().Add(freeGrace))
	se.free(g, b)
	want(a.Len + b.Len)
	w.clock.SetWall(w.clock.Now().Add(freeGrace))
	want(b.Len)
}
