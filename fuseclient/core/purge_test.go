package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// lostPages has a new session, while the kernel still has pages of the one before.
func lostPages(t *testing.T) (h *hand, lost []Invalidate) {
	h = leasedData(t)
	h.c.pins.pinned(10, true)
	h.step(OpenFile{Ino: 10})
	h.hold(meta.LeaseRead, regular(10, 100, 1))
	h.evict()
	lost = take[Invalidate](h)
	h.up()
	h.frame(&meta.Welcome{Session: 78, Epoch: 1, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18})
	h.out = nil
	return h, lost
}

// TestAttributesWaitForLostPages: whoever is told attributes looks at the pages next.
// Those of an ended session may be old.
func TestAttributesWaitForLostPages(t *testing.T) {
	h, lost := lostPages(t)
	id := h.request(&meta.GetAttr{Ino: 10})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: done(attrOf(10, 100, 2)), Grants: []meta.Grant{{Ino: 10, Kind: meta.LeaseRead}}})
	h.none("old pages are there")
	h.request(&meta.Lookup{Parent: 1, Name: "f"})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: done(&meta.EntryResult{Attr: regular(10, 100, 2)}), Grants: []meta.Grant{{Ino: 10, Kind: meta.LeaseRead}}})
	if a := one(h, take[Answer](h), "answers"); a.Cache.Attr != 0 {
		t.Fatalf("attributes are believed for %d ns", a.Cache.Attr)
	}
	for _, v := range lost {
		h.step(Invalidated{Token: v.Token})
	}
	if a := one(h, take[Answer](h), "answers"); a.ID != id || a.Err != nil || a.Cache.Attr != 0 {
		t.Fatalf("%+v", a)
	}
	h.request(&meta.GetAttr{Ino: 10})
	if a := one(h, take[Answer](h), "answers"); a.Cache.Attr == 0 {
		t.Fatalf("%+v", a)
	}
}

// TestLostPagesBesideAnOwnWrite: the adapter leaves pages that an own request holds
// until that is answered.
func TestLostPagesBesideAnOwnWrite(t *testing.T) {
	h, lost := lostPages(t)
	write := h.request(WriteFile{Ino: 10, Data: []byte("x")})
	lease := h.op()
	look := h.request(&meta.GetAttr{Ino: 10})
	h.ok(h.op().ID, attrOf(10, 100, 2))
	for _, v := range lost {
		h.step(Invalidated{Token: v.Token})
	}
	h.none("the write holds pages")
	h.ok(lease.ID, &meta.AcquireResult{Attrs: make([]meta.Attr, 1)}) // refused: the servers write
	h.ok(h.op().ID, attrOf(10, 100, 3))
	h.answered(write)
	again := one(h, take[Invalidate](h), "invalidations")
	h.step(Invalidated{Token: again.Token})
	h.answered(look)
}
