package fuseclient_test

import (
	"strings"
	"testing"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// An append-only session can add files and data. It buffers nothing, so each
// change is allowed or refused at once.
func TestAppendOnly(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("d", 1)
	all := c.open("all", "d", "/")
	old := create(t, all, all.Root().Ino, "old")
	do[*meta.AttrResult](t, all, core.WriteFile{Ino: old.Ino, Data: []byte("hello")}) // still buffered
	a := c.openWith("a", "d", func(cfg *fuseclient.Config) { cfg.Mode = meta.AppendOnly })
	do[*meta.EntryResult](t, a, &meta.Lookup{Parent: a.Root().Ino, Name: "old"})
	most := strings.Repeat("0123456789", meta.MaxInline/10) // small enough to be inline
	for _, w := range []core.WriteFile{
		{Off: 5, Data: []byte(" world")},
		{Off: 0, Data: []byte(", all"), Append: true},
		{Off: 16, Data: []byte(most)},
		{Off: uint64(16 + len(most)), Data: []byte("end")},
	} {
		w.Ino = old.Ino
		do[*meta.AttrResult](t, a, w)
		if s := a.Stats(); s.LogRecords != 0 || s.UnpublishedBytes != 0 || s.WriteLeases != 0 {
			t.Fatalf("after a write: %+v", s)
		}
	}
	want := "hello world, all" + most + "end"
	for _, op := range []any{
		core.WriteFile{Ino: old.Ino, Off: uint64(len(want)) - 1, Data: []byte("xx")},
		core.WriteFile{Ino: old.Ino, Off: 5, Data: []byte(most)},
		&meta.SetAttr{Ino: old.Ino, Set: meta.SetSize},
		&meta.Unlink{Parent: a.Root().Ino, Name: "old"},
		&meta.Rename{OldParent: a.Root().Ino, OldName: "old", NewParent: a.Root().Ino, NewName: "new"},
	} {
		if _, err := a.Exec(op); !errs.Is(err, errs.Permission) {
			t.Errorf("%T: %v", op, err)
		}
	}
	for name, c := range map[string]*fuseclient.Client{"a": a, "all": all} {
		if got := read(t, c, old.Ino, 0, uint32(len(want))+9); got != want {
			t.Errorf("%s reads %d bytes, %.30q..., want %d", name, len(got), got, len(want))
		}
	}
	if s := a.Stats(); s.WriteLeases != 0 {
		t.Errorf("%+v", s)
	}
}
