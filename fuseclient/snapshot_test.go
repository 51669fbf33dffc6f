package fuseclient_test

import (
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestSnapshotSessionIsReadOnly(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("work", 0)
	live := c.open("a", "work", "/")
	f := create(t, live, meta.RootIno, "f")
	do[*meta.AttrResult](t, live, core.WriteFile{Ino: f.Ino, Data: []byte("old")})
	if _, err := c.admin().CreateSnapshot(c.ctx(), "work", "s", ""); err != nil {
		t.Fatal(err)
	}
	do[*meta.AttrResult](t, live, core.WriteFile{Ino: f.Ino, Data: []byte("new"), Sync: true})
	snap := c.open("b", "work@s", "/")
	if got := read(t, snap, f.Ino, 0, 10); got != "old" {
		t.Errorf("read %q", got)
	}
	if _, err := snap.Exec(&meta.Unlink{Parent: meta.RootIno, Name: "f"}); !errs.Is(err, errs.ReadOnly) {
		t.Errorf("unlink: %v", err)
	}
}
