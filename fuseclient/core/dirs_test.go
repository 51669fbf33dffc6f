package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A directory that several mounts change has no lease. A name in it that refers
// to a leased inode is still answered locally, because changing the name
// recalls that lease first.
func TestNameOfAHeldInode(t *testing.T) {
	below := func(t *testing.T) *harness {
		h := withLeases(t)
		h.lookup(1, "d", dirAttr(10), writeGrants(10))
		frames[*meta.Credit](h)
		if a := h.answer(h.request(&meta.Lookup{Parent: 1, Name: "d"})); a.Result.(*meta.EntryResult).Attr.Ino != 10 || a.Cache.Entry != 0 {
			t.Fatalf("%+v", a)
		}
		h.wantQuiet("the name is known")
		return h
	}
	asks := func(h *harness) {
		h.t.Helper()
		h.request(&meta.Lookup{Parent: 1, Name: "d"})
		if o := h.op(); o.Op.Kind() != meta.KindLookup {
			h.t.Fatalf("%+v", o)
		}
	}
	t.Run("recalled", func(t *testing.T) {
		h := below(t)
		h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallAttr}}})
		asks(h)
	})
	t.Run("moved by the servers", func(t *testing.T) {
		h := below(t)
		h.request(&meta.Rename{OldParent: 1, OldName: "d", NewParent: 1, NewName: "e", Flags: meta.RenameNoReplace})
		for _, v := range take[Invalidate](h) {
			h.step(Invalidated{Token: v.Token})
		}
		for _, o := range sentOps(h) {
			if o.Op.Kind() == meta.KindAcquire { // the directory's lease is refused
				h.replyWithGrants(o.ID, &meta.AcquireResult{Attrs: []meta.Attr{dirAttr(1)}}, nil)
			}
		}
		for _, v := range take[Invalidate](h) {
			h.step(Invalidated{Token: v.Token})
		}
		move := h.op()
		asks(h)
		h.replyWithGrants(move.ID, &meta.AttrResult{Attr: dirAttr(10)}, writeGrants(10))
		asks(h)
	})
	t.Run("gone", func(t *testing.T) {
		h := below(t)
		h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
		for _, v := range take[Invalidate](h) {
			h.step(Invalidated{Token: v.Token})
		}
		id := h.request(&meta.Lookup{Parent: 1, Name: "d"})
		h.replyErr(h.op().ID, errs.NotExist)
		h.wantErr(id, errs.NotExist)
	})
}

func TestLookupInUnleasedDirectoryFollowsTheLog(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1, entryOf("a", 10))
	h.wantResult(h.request(&meta.SetAttr{Ino: 10, Set: meta.SetMode, Mode: 0o600}))
	h.request(&meta.Lookup{Parent: 2, Name: "link to a"})
	if after := h.op().After; after != 1 {
		t.Errorf("the lookup follows record %d, so it can miss the chmod", after)
	}
}

func TestEntryIssuedDuringAnInvalidationIsRecalled(t *testing.T) {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), nil)
	h.frame(&meta.Nameless{Inos: []meta.LastName{{Ino: 10, Dir: 1, Name: "a"}}})
	earlier := one(h, take[Invalidate](h), "invalidations")
	h.lookup(1, "a", regular(11, 5, 1), readGrants(1, 11))
	h.step(Invalidated{Token: earlier.Token})
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 1, Mode: meta.RecallNames, Names: []string{"a"}}}})
	if got := h.completeInval(); len(got) != 1 || got[0] != (Inval{Dir: 1, Name: "a"}) {
		t.Errorf("invalidated %+v", got)
	}
}

func TestStrictMutationsAcquireNothing(t *testing.T) {
	h := withLeases(t)
	h.c.cfg.Strict = true
	h.request(&meta.Make{Parent: 1, Name: "a", Mode: meta.ModeRegular})
	for _, inval := range take[Invalidate](h) {
		h.step(Invalidated{Token: inval.Token})
	}
	if op := h.op().Op; op.Kind() != meta.KindMake {
		t.Errorf("sent %T", op)
	}
}
