package fuseclient_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// logFixture has a session on host "a" that uses a write log, and its file "db".
type logFixture struct {
	*testCluster
	t     *testing.T
	drive meta.DriveInfo
	store *faultyStore
	a     *fuseclient.Client
	db    meta.Ino
}

func newLogFixture(t *testing.T, guest bool, held *keeper.Scope) *logFixture {
	t.Parallel()
	f := &logFixture{testCluster: newCluster(t, 1, 1), t: t}
	f.drive, f.store = f.createDrive("d", 1), f.addChunkServer(f.clock.Now)
	f.openWriter(guest, held)
	f.db = writeNew(t, f.a, "db", "old")
	return f
}

func (f *logFixture) openWriter(guest bool, held *keeper.Scope) {
	token, err := capability.Sign(testKey, capability.Claims{
		Drive: f.drive.ID, Group: f.drive.Group, Path: "/work", Labels: map[string]string{meta.LabelUntrusted: "true"},
	})
	if err != nil {
		f.t.Fatal(err)
	}
	f.a = f.openWith("a", "d", func(cfg *fuseclient.Config) {
		cfg.WriteLog, cfg.Path, cfg.Holder = true, "/work", held
		if guest {
			cfg.Key, cfg.Token = nil, token
		}
	})
}

func (f *logFixture) openLogs() []meta.WriteLogInfo {
	var report meta.GroupReply
	if err := f.admin().Leader(f.ctx(), 1, meta.CallGroup, &meta.GroupCall{Group: 1}, &report); err != nil {
		f.t.Fatal(err)
	}
	return report.WriteLogs
}

// succeedsSoon runs requests until one fails or has to wait for the metadata servers.
func succeedsSoon(c *fuseclient.Client, ops ...any) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, op := range ops {
		if c.Do(kernel.NewCall(ctx.Done(), 0), op).Err != nil {
			return false
		}
	}
	return true
}

func (f *logFixture) awaitLog() {
	waitFor(f.t, "a write log", func() bool {
		for range 20 {
			do[*meta.AttrResult](f.t, f.a, core.WriteFile{Ino: f.db, Data: []byte("old"), Sync: true})
		}
		return len(f.openLogs()) > 0
	})
}

// syncWhileCutOff overwrites "db" and saves "saved" by a rename. Only the write log has that.
func (f *logFixture) syncWhileCutOff() {
	root := f.a.Root().Ino
	waitFor(f.t, "a sync through the log", func() bool { // a slow machine makes the mount close its log
		f.net.HealAll()
		temporary := writeNew(f.t, f.a, "temporary", "")
		do[*meta.DirResult](f.t, f.a, &meta.ReadDir{Dir: root, Limit: 100})
		f.awaitLog()
		f.net.Partition("a", "m1")
		return succeedsSoon(f.a,
			core.WriteFile{Ino: f.db, Data: []byte("new")}, core.Fsync{Ino: f.db},
			core.WriteFile{Ino: temporary, Data: []byte("whole"), Sync: true},
			&meta.Rename{OldParent: root, OldName: "temporary", NewParent: root, NewName: "saved"}, core.Fsync{Ino: root})
	})
}

func (f *logFixture) endWriter() error {
	ctx, cancel := context.WithTimeout(f.ctx(), 5*time.Second)
	defer cancel()
	return f.admin().Leader(ctx, 1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: f.a.Session()}, new(meta.Empty))
}

func (f *logFixture) wantFiles(reader *fuseclient.Client, want map[string]string) {
	f.t.Helper()
	for name, data := range want {
		entry := do[*meta.EntryResult](f.t, reader, &meta.Lookup{Parent: reader.Root().Ino, Name: name})
		if got := read(f.t, reader, entry.Attr.Ino, 0, 100); got != data {
			f.t.Errorf("%s has %q, want %q", name, got, data)
		}
	}
}

func TestSyncedChangesOutliveTheirSession(t *testing.T) {
	for name, fault := range map[string]func(*logFixture){
		"none":       func(*logFixture) {},
		"new leader": func(f *logFixture) { f.stop(0); f.start(0) },
		"chunk server down": func(f *logFixture) {
			f.store.fault.Store(errs.E("test", errs.Unavailable, "down", nil))
			if f.endWriter() == nil {
				f.t.Error("the session has ended without its write log")
			}
			if logs := f.openLogs(); len(logs) != 1 || !strings.Contains(logs[0].Failure, `drive "d"`) {
				f.t.Errorf("the report has %+v", logs)
			}
			if b := f.open("early", "d", "/work"); succeedsSoon(b, &meta.GetAttr{Ino: f.db}) {
				f.t.Error("another mount has seen the file without its synced write")
			}
			f.store.fault.Store(nil)
		},
	} {
		for _, guest := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", guest ", guest), func(t *testing.T) {
				f := newLogFixture(t, guest, nil)
				bystander := f.openAsGuest("bystander", f.drive, "/other")
				kept := writeNew(t, bystander, "kept", "mine")
				b := f.open("b", "d", "/work")
				f.syncWhileCutOff()
				fault(f)
				waitFor(t, "the end of the session", func() bool { return f.endWriter() == nil })
				if succeedsSoon(f.a, core.WriteFile{Ino: f.db, Data: []byte("bad"), Sync: true}) {
					t.Error("a sync has succeeded after the end of the session")
				}
				f.wantFiles(b, map[string]string{"db": "new", "saved": "whole"})
				if read(t, bystander, kept, 0, 9) != "mine" || bystander.Lost() != nil || len(f.openLogs()) > 0 {
					t.Errorf("the bystander has lost %v; open logs: %v", bystander.Lost(), f.openLogs())
				}
				f.net.HealAll()
			})
		}
	}
}

// Otherwise a modified client could keep its leases for ever.
func TestSessionWithoutItsWriteLogEnds(t *testing.T) {
	f := newLogFixture(t, true, nil)
	f.syncWhileCutOff()
	all := chunk.Grant{Cluster: clusterID, Rights: chunk.RightRead | chunk.RightDelete}
	waitFor(t, "an empty chunk server", func() bool {
		blocks, err := f.store.List(f.ctx(), all, nil, chunk.BlockID{}, chunk.MaxPerCall)
		for _, b := range blocks {
			err = f.store.Delete(f.ctx(), all, []chunk.BlockID{b.ID})
		}
		return len(blocks) == 0 && err == nil
	})
	waitFor(t, "the end of the session", func() bool { return f.endWriter() == nil })
	f.wantFiles(f.open("b", "d", "/work"), map[string]string{"db": "old"})
	f.net.HealAll()
}

func TestWriteLogClosesWhenIdleAndAfterATakeover(t *testing.T) {
	held := new(keeper.Link).Scope("mount")
	t.Cleanup(func() { held.Drop("") })
	f := newLogFixture(t, false, held)
	closed := func() bool { return len(f.openLogs()) == 0 }
	f.awaitLog()
	waitFor(t, "the end of the idle log", closed)

	f.syncWhileCutOff()
	f.a.Crash()
	f.net.HealAll()
	f.openWriter(false, held)
	f.a.TakeOver([]core.KernelInode{{Ino: f.db, Lookups: 1}})
	waitFor(t, "the end of the inherited log", closed)
	f.wantFiles(f.a, map[string]string{"db": "new", "saved": "whole"})

	f.awaitLog()
	if err := f.a.Quiesce(f.ctx(), false); err != nil || !closed() {
		t.Errorf("after Quiesce: %v, open logs %v", err, f.openLogs())
	}
	if err := f.a.Resume(f.ctx()); err != nil {
		t.Fatal(err)
	}

	f.awaitLog()
	if err := f.a.Close(f.ctx()); err != nil || !closed() {
		t.Errorf("after Close: %v, open logs %v", err, f.openLogs())
	}
}

// The leader has to give the new size to the other mounts that have the file open.
func TestSyncOfASharedFileThatGrowsWaitsForTheLeader(t *testing.T) {
	f := newLogFixture(t, false, nil)
	do[*meta.EmptyResult](t, f.a, core.SyncAll{})
	b := f.open("b", "d", "/work")
	f.a.OpenFile(f.db)
	do[*meta.EntryResult](t, b, &meta.Lookup{Parent: b.Root().Ino, Name: "db"})
	b.OpenFile(f.db)
	f.syncWhileCutOff()
	if succeedsSoon(f.a, core.WriteFile{Ino: f.db, Off: 3, Data: []byte("more")}, core.Fsync{Ino: f.db}) {
		t.Error("fsync has returned before the other mount had the size")
	}
	f.net.HealAll()
}
