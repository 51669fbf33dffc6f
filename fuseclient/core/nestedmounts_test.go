package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// startLoneNames makes the client stop using epochs, and returns the last one.
func startLoneNames(h *harness) (last Invalidate, id ReqID) {
	h.t.Helper()
	id = h.request(LoneNames{On: true})
	last = one(h, take[Invalidate](h), "invalidations")
	if len(last.Items) != 1 || !last.Items[0].Epoch {
		h.t.Fatalf("invalidated %+v", last)
	}
	return last, id
}

// With a nested mount, entries get timeouts as on a kernel without epochs, and
// no epoch is used once the request is answered.
func TestLoneNames(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), readGrants(1, 10))
	name := func(dir meta.Ino, n string) Time {
		return h.answer(h.request(&meta.Lookup{Parent: dir, Name: n})).Cache.Entry
	}
	if name(1, "a") == 0 {
		t.Fatal("no timeout under a read lease")
	}
	last, id := startLoneNames(h)
	if name(1, "a") != 0 {
		t.Error("an entry under a read lease got a timeout during the last epoch")
	}
	h.lookup(2, "b", regular(11, 5, 1), writeGrants(2, 11))
	if name(2, "b") == 0 {
		t.Error("an entry under a write lease has no timeout")
	}
	if a := take[Answer](h); slices.ContainsFunc(a, func(a Answer) bool { return a.ID == id }) {
		t.Fatal("answered before the epoch is over")
	}
	h.step(Invalidated{Token: last.Token})
	h.wantResult(id)
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 2, Mode: meta.RecallDowngrade}}})
	if items := h.completeInval(); !slices.Contains(items, Inval{Dir: 2, Name: "b"}) || slices.ContainsFunc(items, func(i Inval) bool { return i.Epoch }) {
		t.Errorf("invalidated %+v", items)
	}
	one(h, frames[*meta.Ack](h), "acks")

	h.wantResult(h.request(LoneNames{}))
	if name(1, "a") == 0 {
		t.Error("no timeout after LoneNames ended")
	}
}

// An entry that gets a timeout during the last epoch is invalidated by name
// when the lease is lowered.
func TestLoneNamesRecalledMeanwhile(t *testing.T) {
	h := withLeases(t)
	last, id := startLoneNames(h)
	h.lookup(2, "b", regular(11, 5, 1), writeGrants(2, 11))
	h.answer(h.request(&meta.Lookup{Parent: 2, Name: "b"}))
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 2, Mode: meta.RecallDowngrade}}})
	if items := h.completeInval(); !slices.Contains(items, Inval{Dir: 2, Name: "b"}) {
		t.Errorf("invalidated %+v", items)
	}
	h.step(Invalidated{Token: last.Token})
	h.wantResult(id)
}
