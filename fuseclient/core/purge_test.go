package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// lostPages returns a client in a new session whose kernel still has pages from
// the previous one.
func lostPages(t *testing.T) (h *harness, lost []Invalidate) {
	h = withCredit(t)
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.step(OpenFile{Ino: 10})
	h.hold(meta.LeaseRead, regular(10, 100, 1))
	h.evict()
	lost = take[Invalidate](h)
	h.streamUp()
	h.frame(&meta.Welcome{Session: 78, Epoch: 1, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18})
	h.out = nil
	return h, lost
}

// The kernel reads pages after it has fetched attributes, so GetAttr waits
// until the pages of an ended session are purged.
func TestAttributesWaitForLostPages(t *testing.T) {
	h, lost := lostPages(t)
	id := h.request(&meta.GetAttr{Ino: 10})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: succeed(attrOf(10, 100, 2)), Grants: []meta.Grant{{Ino: 10, Kind: meta.LeaseRead}}})
	h.wantQuiet("old pages are there")
	h.request(&meta.Lookup{Parent: 1, Name: "f"})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: succeed(&meta.EntryResult{Attr: regular(10, 100, 2)}), Grants: []meta.Grant{{Ino: 10, Kind: meta.LeaseRead}}})
	if a := one(h, take[Answer](h), "answers"); a.Cache.Attr != 0 {
		t.Fatalf("attributes are cached for %d ns", a.Cache.Attr)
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

// The adapter skips pages that an open request has locked until that request is
// answered.
func TestPurgeIsRepeatedAfterOpenWrite(t *testing.T) {
	h, lost := lostPages(t)
	write := h.request(WriteFile{Ino: 10, Data: []byte("x")})
	lease := h.op()
	look := h.request(&meta.GetAttr{Ino: 10})
	h.reply(h.op().ID, attrOf(10, 100, 2))
	for _, v := range lost {
		h.step(Invalidated{Token: v.Token})
	}
	h.wantQuiet("the write holds pages")
	h.reply(lease.ID, &meta.AcquireResult{Attrs: make([]meta.Attr, 1)}) // refused: the servers write
	h.reply(h.op().ID, attrOf(10, 100, 3))
	h.wantResult(write)
	again := one(h, take[Invalidate](h), "invalidations")
	h.step(Invalidated{Token: again.Token})
	h.wantResult(look)
}
