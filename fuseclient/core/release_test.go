package core

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/meta"
)

// idleFor lets time pass while the session is renewed, and returns how many Release frames were sent.
func (h *harness) idleFor(d Time) (releases int) {
	for end := h.now + d; h.now < end; {
		h.advance(idleBatchPeriod / 2)
		for _, send := range take[Send](h) {
			switch f := send.Frame.(type) {
			case *meta.Renew:
				h.frame(&meta.Renewed{Seq: f.Seq, Now: 1e18})
			case *meta.Release:
				releases++
			}
		}
	}
	return releases
}

// reconnect resumes the session on a new stream.
func (h *harness) reconnect() {
	h.streamDown()
	h.streamUp()
	h.welcome(h.c.ses.id)
}

func TestIdleLeasesAreKept(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	if releases := h.idleFor(600e9); releases > 0 {
		t.Errorf("%d Release frames", releases)
	}
	h.wantResult(h.request(&meta.Lookup{Parent: 1, Name: "a"}))
}

func TestIdleLeasesAreNotReclaimed(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "idle", regular(10, 5, 1), readGrants(10))
	h.idleFor(2 * idleTimeout)
	h.lookup(1, "used", regular(11, 5, 1), readGrants(11))
	h.reconnect()
	if claims := one(h, frames[*meta.Reclaim](h), "Reclaim frames").Leases; len(claims) != 1 || claims[0].Ino != 11 {
		t.Errorf("claims %+v, want only inode 11", claims)
	}
}

func TestLeastRecentlyUsedLeasesAreEvicted(t *testing.T) {
	const limit, files = 64, 640
	h := withLeases(t, func(c *Config) { c.MaxNodes = limit })
	invalidated := 0
	for ino := range meta.Ino(files) {
		h.lookup(1, fmt.Sprint("f", ino), regular(10+ino, 5, 1), readGrants(10+ino))
		h.step(Tick{})
		for _, v := range take[Invalidate](h) {
			if len(frames[*meta.Release](h)) > 0 {
				t.Fatal("a lease is released while the kernel caches its attributes")
			}
			invalidated += len(v.Items)
			h.step(Invalidated{Token: v.Token})
		}
		h.out = nil
		if n := h.c.Stats().Nodes; n > limit {
			t.Fatalf("%d nodes", n)
		}
	}
	if h.c.leases.nodeOf(10) != nil || h.c.leases.nodeOf(10+files-limit/2) == nil || invalidated < files-limit {
		t.Errorf("the oldest inode is cached, or a recent one is not, or only %d were invalidated", invalidated)
	}
}
