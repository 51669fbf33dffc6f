package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// withSnapshot returns a client of a snapshot whose kernel has inode 10.
func withSnapshot(t *testing.T) *harness {
	h := withLeases(t, func(c *Config) { c.Open.Capability.Drive = meta.SnapshotDrive(1, 1) })
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	return h
}

func TestSnapshotKeepsLeasesWhileTheKernelHasTheInode(t *testing.T) {
	h := withSnapshot(t)
	leasesLater := func() int {
		h.idleFor(4 * idleTimeout)
		h.reconnect()
		return h.c.Stats().ReadLeases
	}
	if n := leasesLater(); n != 2 || len(take[Invalidate](h)) > 0 {
		t.Errorf("%d leases, or an invalidation", n)
	}
	h.step(Forget{Ino: 10, N: 1})
	if n := leasesLater(); n != 1 {
		t.Errorf("%d leases, want only the root's", n)
	}
}

func TestSnapshotCachesEndOnlyWithTheSession(t *testing.T) {
	for name, end := range map[string]func(*harness){"evicted": (*harness).evict, "cut off": func(h *harness) { h.advance(60e9) }} {
		h := withSnapshot(t)
		h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
		if items := h.completeInval(); len(items) > 0 {
			t.Errorf("a recall invalidated %+v", items)
		}
		id := h.request(&meta.GetAttr{Ino: 10})
		h.reply(h.op().ID, attrOf(10, 5, 1))
		if got := h.answer(id).Cache.Attr; got != snapshotTimeout {
			t.Errorf("timeout without a lease: %d", got)
		}
		end(h)
		want := []Inval{{Ino: 1, Attr: true}, {Ino: 10, Attr: true}, {Ino: 1}, {Ino: 10}}
		if got := h.completeInval(); !slices.Equal(got, want) {
			t.Errorf("%s: invalidated %+v", name, got)
		}
	}
}
