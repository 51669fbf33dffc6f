package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Under a write lease the first miss costs a Lookup, the second lists the
// directory, and the rest cost nothing.
func TestSecondMissListsTheDirectory(t *testing.T) {
	h := withLeases(t)
	id := h.request(&meta.GetAttr{Ino: 1})
	dir := dirAttr(1)
	dir.Size = 1
	h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: dir}, writeGrants(1))
	h.wantResult(id)
	frames[*meta.Credit](h)
	absent := func(name string, answer func(o *meta.OpFrame)) {
		t.Helper()
		id := h.request(&meta.Lookup{Parent: 1, Name: name})
		if answer != nil {
			answer(h.op())
		}
		h.wantErr(id, errs.NotExist)
	}
	absent("a", func(o *meta.OpFrame) {
		if o.Op.Kind() != meta.KindLookup {
			t.Fatalf("sent %v", o.Op.Kind())
		}
		h.replyErr(o.ID, errs.NotExist)
	})
	absent("b", func(o *meta.OpFrame) {
		if o.Op.Kind() != meta.KindReadDir {
			t.Fatalf("sent %v", o.Op.Kind())
		}
		h.replyWithGrants(o.ID, &meta.DirResult{EOF: true, Entries: []meta.DirEntry{entryOf("old", 10)}}, writeGrants(1))
	})
	absent("c", nil)
}
