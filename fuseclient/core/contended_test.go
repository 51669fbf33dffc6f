package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

func accessGrant(dir meta.Ino) []meta.Grant {
	return []meta.Grant{{Ino: dir, Kind: meta.LeaseRead}, {Ino: dir}}
}

// withAccessLease returns a client that has found directory 10 as "d", and has only an access lease on it.
func withAccessLease(t *testing.T) *harness {
	h := withLeases(t)
	h.lookup(1, "d", dirAttr(10), readGrants(1))
	id := h.request(&meta.GetAttr{Ino: 10})
	h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: dirAttr(10)}, accessGrant(10))
	if a := h.answer(id); !a.Contended || a.Cache.Attr != 0 {
		t.Fatalf("%+v", a)
	}
	return h
}

// asksServers makes a request, and reports whether it needs a round trip.
func (h *harness) asksServers(op any) bool {
	h.request(op)
	return len(sentOps(h)) > 0
}

func TestAccessLeaseAnswersOnlyPermissionChecks(t *testing.T) {
	h := withAccessLease(t)
	lookup := &meta.Lookup{Parent: 1, Name: "d"}
	if !h.asksServers(lookup) {
		t.Error("a caller that is no kernel gets stale attributes")
	}
	if h.asksServers(GetAccess{10}) || h.asksServers(lookup) {
		t.Error("a path walk asks the servers")
	}
	if !h.asksServers(&meta.GetAttr{Ino: 10}) || !h.asksServers(&meta.Lookup{Parent: 10, Name: "x"}) {
		t.Error("attributes or names are cached")
	}
	h.request(&meta.Make{Parent: 10, Name: "x", Mode: meta.ModeRegular})
	if op := h.op().Op; op.Kind() != meta.KindMake {
		t.Errorf("a change begins with %T", op)
	}
}

func TestAccessLeaseEnds(t *testing.T) {
	for name, end := range map[string]func(*harness){
		"recall": func(h *harness) {
			h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallAttr}}})
		},
		"own chmod": func(h *harness) { h.asksServers(&meta.SetAttr{Ino: 10, Set: meta.SetMode}) },
		"expiry":    func(h *harness) { h.now += 11e9 },
	} {
		h := withAccessLease(t)
		end(h)
		if !h.asksServers(GetAccess{10}) {
			t.Errorf("the mode is still cached after %s", name)
		}
	}
}
