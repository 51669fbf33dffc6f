package fuseclient_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// crashing is a client that is replaced by one that takes its session over.
type crashing struct {
	*fuseclient.Client
	cluster *testCluster
	held    *keeper.Scope
	strict  bool
}

func newCrashing(c *testCluster, strict bool) *crashing {
	a := &crashing{cluster: c, held: new(keeper.Link).Scope("mount"), strict: strict}
	c.t.Cleanup(func() { a.held.Drop("") })
	a.open()
	return a
}

func (a *crashing) open() {
	a.Client = a.cluster.openWith("a", "d", func(cfg *fuseclient.Config) { cfg.Holder, cfg.Strict = a.held, a.strict })
}

// crash also heals the network.
func (a *crashing) crash(inodes ...core.KernelInode) {
	a.Crash()
	a.cluster.net.HealAll()
	a.open()
	a.TakeOver(append([]core.KernelInode{}, inodes...))
}

func TestTakeOverKeepsAcknowledgedChanges(t *testing.T) {
	need.Time(t)
	c := newCluster(t, 1, 1)
	c.createDrive("d", 1)
	store := c.addChunkServer(c.clock.Now)
	a, random := newCrashing(c, false), rand.New(rand.NewPCG(1, 1))
	type file struct {
		ino  meta.Ino
		data []byte
	}
	root, files := a.Root().Ino, map[string]*file{}
	change := func() {
		name := fmt.Sprint(random.IntN(6))
		f := files[name]
		resize := func(size int) { f.data = append(f.data, make([]byte, max(0, size-len(f.data)))...)[:size:size] }
		switch op := random.IntN(10); {
		case f == nil:
			files[name] = &file{ino: create(t, a.Client, root, name).Ino}
		case op == 0:
			do[*meta.AttrResult](t, a.Client, &meta.Unlink{Parent: root, Name: name})
			a.Forget(f.ino, 1)
			delete(files, name)
		case op == 1:
			to := fmt.Sprint(random.IntN(6))
			do[*meta.AttrResult](t, a.Client, &meta.Rename{OldParent: root, OldName: name, NewParent: root, NewName: to})
			delete(files, name)
			files[to] = f
		case op == 2:
			resize(random.IntN(len(f.data) + 100))
			do[*meta.AttrResult](t, a.Client, &meta.SetAttr{Ino: f.ino, Set: meta.SetSize, Size: uint64(len(f.data))})
		default:
			w := core.WriteFile{Ino: f.ino, Off: uint64(len(f.data)), Append: op == 3, Borrowed: true}
			if !w.Append {
				w.Off = random.Uint64N(w.Off + 100)
			}
			w.Data = []byte(strings.Repeat(string(rune('a'+random.IntN(26))), 1+random.IntN(1<<random.IntN(18))))
			resize(max(len(f.data), int(w.Off)+len(w.Data)))
			copy(f.data[w.Off:], w.Data)
			do[*meta.AttrResult](t, a.Client, w)
		}
	}
	for range 25 {
		if random.IntN(2) == 0 { // the log gets a gap
			store.fault.Store(errs.E("test", errs.Unavailable, "down", nil))
		}
		recovery := time.AfterFunc(200*time.Millisecond, func() { store.fault.Store(nil) }) // in case a change waits for it
		for range random.IntN(60) {
			change()
		}
		recovery.Stop()
		var known []core.KernelInode
		for _, name := range slices.Sorted(maps.Keys(files)) {
			known = append(known, core.KernelInode{Ino: files[name].ino, Lookups: 1})
		}
		for range 1 + random.IntN(2) { // the second time during the takeover
			a.crash(known...)
		}
		store.fault.Store(nil)
		if err := a.Sync(c.ctx()); err != nil {
			t.Fatal(err)
		}
	}
	b := c.open("b", "d", "/")
	if listed := do[*meta.DirResult](t, b, &meta.ReadDir{Dir: root, Limit: 100}); len(listed.Entries) != len(files) {
		t.Errorf("%d names, want %d", len(listed.Entries), len(files))
	}
	for name, f := range files {
		attr := do[*meta.EntryResult](t, b, &meta.Lookup{Parent: root, Name: name}).Attr
		if attr.Ino != f.ino || read(t, b, attr.Ino, 0, uint32(len(f.data)+1)) != string(f.data) {
			t.Errorf("%s differs: %+v, want inode %d with %d bytes", name, attr, f.ino, len(f.data))
		}
	}
	if err := a.Lost(); err != nil {
		t.Error(err)
	}
}

// The kernel delivers unanswered requests again, under the same numbers.
func TestTakeOverExecutesRequestsOnce(t *testing.T) {
	for _, strict := range []bool{false, true} {
		c := newCluster(t, 1, 1)
		c.createDrive("d", 1)
		a := newCrashing(c, strict)
		root := a.Root().Ino
		log := create(t, a.Client, root, "log").Ino
		mkdir := func(unique uint64, name string) core.Answer {
			return a.Do(kernel.NewCall(nil, unique), &meta.Make{Parent: root, Name: name, Mode: meta.ModeDir | 0o755, Excl: true})
		}
		appendLine := func() core.Answer {
			return a.Do(kernel.NewCall(nil, 4), core.WriteFile{Ino: log, Data: []byte("line"), Append: true})
		}
		first := mkdir(2, "answered")
		appendLine()
		if strict { // executed by the servers, whose reply does not arrive
			c.net.PartitionOneWay("m1", "a")
			go a.Do(kernel.NewCall(nil, 6), &meta.Make{Parent: first.Result.(*meta.EntryResult).Attr.Ino, Name: "sent", Mode: meta.ModeDir, Excl: true})
			waitFor(t, "the request to be sent", func() bool { return a.Stats().InFlight > 0 })
		}
		a.crash(core.KernelInode{Ino: log, Lookups: 1, Handles: 1})
		again := mkdir(2, "answered")
		if again.Err != nil || again.Result.(*meta.EntryResult).Attr.Ino != first.Result.(*meta.EntryResult).Attr.Ino {
			t.Fatalf("strict %v: got %+v, first %+v", strict, again, first)
		}
		if err := appendLine().Err; err != nil || read(t, a.Client, log, 0, 100) != "line" {
			t.Errorf("strict %v: %v, the file has %q", strict, err, read(t, a.Client, log, 0, 100))
		}
		sent := &meta.Make{Parent: first.Result.(*meta.EntryResult).Attr.Ino, Name: "sent", Mode: meta.ModeDir, Excl: true}
		if err := a.Do(kernel.NewCall(nil, 6), sent).Err; err != nil {
			t.Errorf("strict %v: %v", strict, err)
		}
		if err := mkdir(8, "answered").Err; !errs.Is(err, errs.Exist) {
			t.Errorf("strict %v: a new request got %v", strict, err)
		}
	}
}

// The servers give a released lock to the next mount before their reply arrives.
func TestUnlockWithoutReplyIsNotReclaimed(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("d", 1)
	a, b := newCrashing(c, true), c.openWith("b", "d", func(cfg *fuseclient.Config) { cfg.Strict = true })
	lock := meta.FileLock{Ino: create(t, b, b.Root().Ino, "file").Ino, Owner: 1, Kind: meta.LockExcl, End: 9}
	kept := meta.FileLock{Ino: lock.Ino, Owner: 1, Kind: meta.LockExcl, Start: 20, End: 29}
	do[*meta.EmptyResult](t, a.Client, &meta.SetLock{Lock: lock})
	do[*meta.EmptyResult](t, a.Client, &meta.SetLock{Lock: kept})
	c.net.PartitionOneWay("m1", "a")
	go a.Exec(&meta.SetLock{Lock: meta.FileLock{Ino: lock.Ino, Owner: 1, End: 9}})
	do[*meta.EmptyResult](t, b, &meta.SetLock{Lock: lock, Wait: true})
	session := a.Session()
	a.crash(core.KernelInode{Ino: lock.Ino, Lookups: 1, Handles: 1})
	do[*meta.AttrResult](t, a.Client, &meta.GetAttr{Ino: lock.Ino})
	if _, err := b.Exec(&meta.SetLock{Lock: kept}); !errs.Is(err, errs.WouldBlock) || a.Stats().Session != session {
		t.Errorf("taking the other lock: %v; session %d, was %d", err, a.Stats().Session, session)
	}
}

// A volume must not go on after a loss, also not with a new daemon.
func TestTakeOverRemembersLoss(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("d", 1)
	c.addChunkServer(c.clock.Now).fault.Store(errs.E("test", errs.NoSpace, "full", nil))
	a := newCrashing(c, false)
	file := core.KernelInode{Ino: create(t, a.Client, a.Root().Ino, "file").Ino, Lookups: 1, Handles: 1}
	a.OpenFile(file.Ino)
	waitFor(t, "a buffered write", func() bool { // the first ones lack credit, and fail at once
		_, err := a.Exec(core.WriteFile{Ino: file.Ino, Data: make([]byte, 100<<10)})
		return err == nil
	})
	waitFor(t, "its loss", func() bool { return a.Lost() != nil })
	for range 2 {
		a.crash(file)
		if _, err := a.Exec(core.Fsync{Ino: file.Ino}); !errs.Is(err, errs.IO) || a.Lost() == nil {
			t.Errorf("fsync: %v; Lost: %v", err, a.Lost())
		}
	}
}
