package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

func TestPagesOfAReleasedLease(t *testing.T) {
	releases := map[string]func(*harness){
		"eviction":  func(h *harness) { h.step(DropCaches{}) },
		"reconnect": (*harness).reconnect,
	}
	changes := map[string]func(*meta.Attr){
		"nothing":  nil,
		"write":    func(a *meta.Attr) { a.DataVersion++ },
		"rollback": func(a *meta.Attr) { a.Ctime++ },
	}
	for how, release := range releases {
		for what, change := range changes {
			t.Run(how+"/"+what, func(t *testing.T) {
				h, attr := withLeases(t), regular(10, 5, 1)
				h.lookup(1, "a", attr, readGrants(1, 10))
				h.step(OpenFile{Ino: 10})
				h.step(CloseFile{Ino: 10})
				giveUp := func() {
					h.idleFor(2 * idleTimeout)
					release(h)
					h.out = nil
				}
				giveUp()
				if change != nil {
					change(&attr)
				}
				h.hold(meta.LeaseRead, attr) // a stat, which does not make the pages current
				giveUp()
				h.hold(meta.LeaseRead, attr)
				h.step(OpenFile{Ino: 10})
				if change != nil {
					h.step(OpenFile{Ino: 10})
					if h.c.KeepPages(10) {
						t.Fatal("an open keeps the old pages")
					}
					if items := h.completeInval(); len(items) != 1 || items[0] != (Inval{Ino: 10}) {
						t.Fatalf("invalidates %+v", items)
					}
				}
				if !h.c.KeepPages(10) || len(take[Invalidate](h)) > 0 {
					t.Error("current pages are dropped")
				}
			})
		}
	}
}

func TestForgottenFileHasNoReleasedPages(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	h.step(OpenFile{Ino: 10})
	h.step(CloseFile{Ino: 10})
	h.idleFor(2 * idleTimeout)
	h.step(DropCaches{})
	before := h.c.leases.releasedPages.Len()
	h.step(Forget{Ino: 10, N: 1})
	if after := h.c.leases.releasedPages.Len(); before != 1 || after != 0 {
		t.Errorf("%d records before the FORGET and %d after, want 1 and 0", before, after)
	}
}
