package core

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestIdleLeasesAreReleased(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	for range 9 {
		h.advance(5e9)
		for _, r := range frames[*meta.Renew](h) {
			h.frame(&meta.Renewed{Seq: r.Seq, Now: 1e18})
		}
	}
	if s := h.c.Stats(); s.ReadLeases != 0 || s.Nodes != 0 {
		t.Fatalf("%+v", s)
	}
}

func TestIdleLeasesShareARelease(t *testing.T) {
	h := withLeases(t)
	for ino := range meta.Ino(10) {
		h.lookup(1, fmt.Sprint("f", ino), regular(10+ino, 5, 1), readGrants(10+ino))
		h.advance(idleBatchPeriod / 10)
	}
	releases := 0
	for range 10 * (idleTimeout + 2*maxCacheTimeout) / idleBatchPeriod {
		h.advance(idleBatchPeriod / 10)
		for _, send := range take[Send](h) {
			switch f := send.Frame.(type) {
			case *meta.Renew:
				h.frame(&meta.Renewed{Seq: f.Seq, Now: 1e18})
			case *meta.Release:
				releases++
			}
		}
	}
	if held := h.c.Stats().ReadLeases; held > 0 || releases > 2 {
		t.Errorf("%d frames have left %d leases", releases, held)
	}
}
