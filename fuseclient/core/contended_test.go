package core

import (
	"testing"

	"agentdrive/internal/errs"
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

func TestChangeOfContendedFileAsksForNoLease(t *testing.T) {
	for wait, want := range map[Time]meta.OpKind{0: meta.KindSetAttr, refusalBackoff: meta.KindAcquire} {
		h := withCredit(t)
		h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
		h.request(&meta.GetAttr{Ino: 10})
		h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: regular(10, 8, 3)}, []meta.Grant{{Ino: 10}})
		h.advance(wait)
		h.request(&meta.SetAttr{Ino: 10, Set: meta.SetMtime, Mtime: 1})
		if op := h.op().Op; op.Kind() != want {
			t.Errorf("after %d ns, a change begins with %T", wait, op)
		}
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

// miss makes a lookup that the servers answer with "not found". It returns the FindAbsent that went with it, or nil.
func (h *harness) miss(name string) (find *meta.OpFrame) {
	h.t.Helper()
	id := h.request(&meta.Lookup{Parent: 10, Name: name})
	for _, f := range sentOps(h) {
		if f.Op.Kind() == meta.KindFindAbsent {
			find = f
		} else {
			h.frame(&meta.Reply{ID: f.ID, Outcome: meta.Failed(errs.E("lookup", errs.NotExist, name, nil))})
		}
	}
	h.wantErr(id, errs.NotExist)
	return find
}

// askingForAbsence returns a client that has listed a, b and c, has missed two, and awaits the reply to a FindAbsent.
func askingForAbsence(t *testing.T) (h *harness, grant func()) {
	h = withAccessLease(t)
	h.c.cache.looksUpFiles = true
	list := h.request(&meta.ReadDir{Dir: 10, Limit: 9})
	h.replyWithGrants(h.op().ID, &meta.DirResult{Entries: []meta.DirEntry{{Name: "a", Cookie: 3}, {Name: "b", Cookie: 4}, {Name: "c", Cookie: 5}}, EOF: true}, nil)
	h.answer(list)
	if h.miss("unlisted") != nil || h.miss("a") != nil {
		t.Fatal("it asks before a listed name was missing")
	}
	find := h.miss("b")
	if find == nil || len(find.Op.(*meta.FindAbsent).Names) != 3 {
		t.Fatalf("it asks %+v", find)
	}
	return h, func() { h.replyWithGrants(find.ID, &meta.NamesResult{Names: []string{"b", "c"}}, accessGrant(10)) }
}

func TestAbsentNamesNeedNoRoundTrip(t *testing.T) {
	h, grant := askingForAbsence(t)
	grant()
	h.wantErr(h.request(&meta.Lookup{Parent: 10, Name: "c"}), errs.NotExist)
	if h.miss("poll") != nil || h.miss("poll") == nil {
		t.Error("polling does not ask at the second miss")
	}
}

func TestAbsenceEnds(t *testing.T) {
	for name, end := range map[string]func(*harness){
		"recall": func(h *harness) {
			h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallNames, Names: []string{"c"}}}})
		},
		"own change": func(h *harness) { h.asksServers(&meta.Make{Parent: 10, Name: "c", Mode: meta.ModeRegular}) },
		"expiry":     func(h *harness) { h.now += 11e9 },
	} {
		for _, beforeReply := range []bool{false, true} {
			h, grant := askingForAbsence(t)
			if beforeReply {
				end(h)
			}
			grant()
			if !beforeReply {
				end(h)
			}
			sentOps(h)
			if !h.asksServers(&meta.Lookup{Parent: 10, Name: "c"}) {
				t.Errorf("the name is still absent after %s (before the reply: %v)", name, beforeReply)
			}
		}
	}
}
