package core

import (
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A file whose lease is new may be the one that a removal at the servers is about to hit.
func TestChangeDuringRemovalAtServer(t *testing.T) {
	const old, fresh = meta.Ino(10), meta.Ino(11)
	chmod := func(ino meta.Ino) meta.Op { return &meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: 0o600} }
	h := withLeases(t)
	h.hold(meta.LeaseWrite, regular(old, 0, 1))
	h.advance(lookupLead)
	h.hold(meta.LeaseWrite, regular(fresh, 0, 1))
	rename := h.request(&meta.Rename{OldParent: 1, OldName: "a", NewParent: 1, NewName: "b", Flags: meta.RenameWhiteout})
	removal := h.op()

	h.wantResult(h.request(chmod(old)))
	id := h.request(chmod(fresh))
	h.completeInval()
	h.replyWithGrants(one(h, sentOps(h), "operations").ID, &meta.AttrResult{Attr: regular(fresh, 0, 1)},
		[]meta.Grant{{Ino: fresh, Kind: meta.LeaseWrite}})
	h.wantResult(id)

	h.replyErr(removal.ID, errs.NotExist)
	h.wantErr(rename, errs.NotExist)
	h.wantResult(h.request(chmod(fresh)))
}

// If the kernel was shown an alias of a rename's target, it takes the link from the alias.
func TestRenameInvalidatesThePrivateFileThatItReplaces(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.make(1, "new", meta.ModeRegular|0o644)
	replaced := h.make(1, "old", meta.ModeRegular|0o644).Ino
	h.wantResult(h.request(&meta.GetAttr{Ino: replaced}))
	a := h.answer(h.request(&meta.Rename{OldParent: 1, OldName: "new", NewParent: 1, NewName: "old"}))
	if a.Err != nil || !slices.Contains(a.Stale, replaced) {
		t.Fatalf("answer %+v, want inode %d to be stale", a, replaced)
	}
}
