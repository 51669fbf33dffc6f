package fuseclient_test

import (
	"strings"
	"testing"
	"time"

	"agentdrive/fuseclient"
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

func TestDiskCacheOutlastsAMove(t *testing.T) {
	c := newCluster(t, 1, 2)
	d := c.createDrive("d", 1)
	store, text := c.addChunkServer(time.Now), strings.Repeat("x", 100<<10)
	ino := writeNew(t, c.open("a", "d", "/"), "f", text)
	disk := fuseclient.DiskCache{Path: t.TempDir() + "/cache", Size: 64 << 20}
	readFile := func(t *testing.T) {
		scoped := &testCluster{t: t, net: c.net, peers: c.peers} // closes the client, which flushes the cache
		if read(t, scoped.openWith("b", "d", func(cfg *fuseclient.Config) { cfg.Disk = disk }), ino, 0, 1<<20) != text {
			t.Error("wrong content")
		}
	}
	t.Run("before", readFile)
	if err := c.admin().Leader(c.ctx(), 1, meta.CallMoveDrive, &meta.MoveDriveCall{Group: 1, To: 2, Drive: d.ID}, new(meta.MoveDriveReply)); err != nil {
		t.Fatal(err)
	}
	store.fault.Store(errs.E("test", errs.Refused, "the read missed the cache", nil))
	t.Run("after", readFile)
}

func TestForksShareTheDiskCache(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("template", 0)
	store, text := c.addChunkServer(time.Now), strings.Repeat("x", 100<<10)
	ino := writeNew(t, c.open("a", "template", "/"), "f", text)
	disk := fuseclient.DiskCache{Path: t.TempDir() + "/cache", Size: 64 << 20}
	for _, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) {
			if _, err := c.admin().Fork(c.ctx(), "template", name); err != nil {
				t.Fatal(err)
			}
			scoped := &testCluster{t: t, net: c.net, peers: c.peers} // closes the client, which flushes the cache
			fork := scoped.openWith(name, name, func(cfg *fuseclient.Config) { cfg.Disk = disk })
			if read(t, fork, ino, 0, 1<<20) != text {
				t.Error("wrong content")
			}
		})
		store.fault.Store(errs.E("test", errs.Refused, "the read missed the cache", nil))
	}
}
