package state

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// draft returns a new file without a name.
func (w historyWorld) draft(author, text string) meta.Ino {
	d := w.drives[author]
	ino := w.outcome(d, &meta.Make{Parent: meta.RootIno, Mode: meta.ModeRegular | meta.MakeUnnamed | 0o644}).Result.(*meta.EntryResult).Attr.Ino
	w.call(d, inline(ino, 0, text))
	return ino
}

func TestAnUploadIsOneEntryOfTheLog(t *testing.T) {
	w := newHistoryWorld(t, "P put f 1; P ln f other")
	for _, name := range []string{"new", "f"} {
		w.call(w.drives["A"], &meta.Link{Ino: w.draft("A", "2"), Parent: meta.RootIno, Name: name, Replace: true})
	}
	w.wantListing("f=2 new=2 other=1")
	if got, want := w.log(meta.Selection{}), "A CREATE /new; A WRITE /f"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	w.revert(by("A"))
	w.wantListing("f=1 other=1")
}

func TestRefusedReplacementChangesNothing(t *testing.T) {
	w := newHistoryWorld(t, "P put f 1; P put d/g 2")
	d := w.drives["A"]
	draft, named := w.draft("A", "3"), w.ino(d, "/d/g")
	old, err := w.space(d).ResolvePath(w.view(), "/f")
	w.must(err)
	for _, c := range []struct {
		op   meta.Link
		want errs.Kind
	}{
		{meta.Link{Ino: draft, Name: "d"}, errs.IsDir},
		{meta.Link{Ino: named, Name: "f"}, errs.Invalid},
		{meta.Link{Ino: draft, Name: "f", If: meta.Condition{Ino: named}}, errs.Exist},
		{meta.Link{Ino: draft, Name: "free", If: meta.IfUnchanged(old)}, errs.Exist},
	} {
		c.op.Parent, c.op.Replace = meta.RootIno, true
		wantKind(t, w.outcome(d, &c.op), c.want)
		w.wantListing("d/g=2 f=1")
	}
	w.call(d, &meta.Link{Ino: draft, Parent: meta.RootIno, Name: "f", Replace: true, If: meta.IfUnchanged(old)})
	w.wantListing("d/g=2 f=3")
	wantKind(t, w.outcome(d, &meta.Link{Ino: old.Ino, Parent: meta.RootIno, Name: "f", Replace: true}), errs.NotExist)
	w.wantListing("d/g=2 f=3")
}

func TestRestoreDropsUnfinishedUploads(t *testing.T) {
	w := newHistoryWorld(t, "")
	d := w.drives["A"]
	w.call(d, &meta.SetXattr{Ino: w.draft("A", "half"), Name: meta.XattrRetain, Value: []byte("upload")})
	space, tx := w.space(d), w.db.Begin()
	for done, err := false, error(nil); !done; w.must(err) {
		done, err = Quiesce(tx, tree.Stamp{Index: w.index + 1}, map[meta.DriveID]bool{d.id: true})
	}
	if left, err := space.Orphans(tx, 0, 1); err != nil || len(left) > 0 {
		t.Errorf("the restored drive has the orphans %+v, %v", left, err)
	}
}
