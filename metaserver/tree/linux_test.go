package tree

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestLinuxFeaturesNeedVersion2(t *testing.T) {
	const acl = "\x02\x00\x00\x00" + "\x01\x00\x07\x00...." + "\x02\x00\x06\x00user" + "\x04\x00\x05\x00...." + "\x10\x00\x07\x00...." + "\x20\x00\x00\x00...."
	w := newWorld(t)
	f := w.make(meta.RootIno, "f", file).Ino
	ops := []struct {
		op     meta.Op
		before errs.Kind
	}{
		{&meta.SetXattr{Ino: meta.RootIno, Name: meta.XattrDefaultACL, Value: []byte(acl)}, errs.Unsupported},
		{&meta.RemoveXattr{Ino: f, Name: meta.XattrAccessACL}, errs.Unsupported},
		{&meta.SetXattr{Ino: f, Name: "user.large", Value: make([]byte, meta.MaxXattr)}, errs.NoSpace},
		{&meta.Make{Parent: meta.RootIno, Mode: file | meta.MakeUnnamed | meta.MakeInherit}, errs.Invalid},
		{&meta.Rename{OldParent: meta.RootIno, OldName: "f", NewParent: meta.RootIno, NewName: "g", Flags: meta.RenameWhiteout}, errs.Invalid},
	}
	for _, c := range ops {
		w.refuse(c.before, c.op)
	}
	w.space.Version = meta.ClusterV2
	for _, c := range ops {
		if _, err := w.try(c.op); err != nil {
			t.Fatalf("%T: %v", c.op, err)
		}
		w.check()
	}
}

func TestOnlyUnnamedOrphansCanBeLinked(t *testing.T) {
	for _, resolved := range []bool{false, true} {
		w := newWorld(t)
		w.space.Version = meta.ClusterV2
		w.make(meta.RootIno, "taken", file)
		res, err := w.try(&meta.Make{Parent: meta.RootIno, Mode: file | meta.MakeUnnamed})
		if err != nil {
			t.Fatal(err)
		}
		f := res.(*meta.EntryResult).Attr.Ino
		if resolved {
			w.resolve(f, 7)
		}
		w.refuse(errs.Exist, &meta.Link{Ino: f, Parent: meta.RootIno, Name: "taken"})
		link := &meta.Link{Ino: f, Parent: meta.RootIno, Name: "f"}
		if _, err := w.try(link); err != nil {
			t.Fatal(err)
		}
		w.resolve(f) // the leader may not know of the link yet
		w.unpin(7, []meta.Ino{f})
		w.check()
		if w.attr(f).Nlink != 1 {
			t.Errorf("after the link: %+v", w.attr(f))
		}
		if _, err := w.try(&meta.Unlink{Parent: meta.RootIno, Name: "f"}); err != nil {
			t.Fatal(err)
		}
		w.refuse(errs.NotExist, link)
		w.check()
	}
}
