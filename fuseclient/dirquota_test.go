package fuseclient_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func (c *testCluster) limitDir(path string, bytes uint64) {
	c.t.Helper()
	if _, err := c.admin().SetDirQuota(c.ctx(), "demo", path, &bytes, nil); err != nil {
		c.t.Fatal(err)
	}
}

// Mounts at, above and below a quota fill it together, across a restart of the leader. Every write
// that succeeded is kept, and they add up to the limit.
func TestMountsFillADirQuotaExactly(t *testing.T) {
	need.Time(t)
	const limit, piece = 16 << 20, 64 << 10
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	c.addChunkServer(time.Now)
	inner := c.open("inner", "demo", "/team/a/sub")
	c.limitDir("/team", 1<<30)
	c.limitDir("/team/a", limit)
	// These start with credit, while inner has just returned its own.
	mounts := []*fuseclient.Client{inner, c.open("a", "demo", "/team/a"), c.open("team", "demo", "/team"), c.open("root", "demo", "/")}
	var files []meta.Ino
	for i, m := range mounts {
		files = append(files, create(t, m, inner.Root().Ino, fmt.Sprint(i)).Ino)
	}

	var written atomic.Uint64
	fill := func(pieces int) {
		var writers sync.WaitGroup
		for i, m := range mounts {
			writers.Go(func() {
				for range pieces {
					if _, err := m.Exec(core.WriteFile{Ino: files[i], Append: true, Data: make([]byte, piece)}); err != nil {
						if !errs.Is(err, errs.Quota) {
							t.Error(err)
						}
						return
					}
					written.Add(piece)
				}
			})
		}
		writers.Wait()
	}
	fill(8)
	c.stop(0)
	c.start(0)
	fill(limit / piece)
	for i, m := range mounts {
		do[*meta.EmptyResult](t, m, core.Fsync{Ino: files[i]})
	}
	if fs := do[*meta.StatFSResult](t, inner, &meta.StatFS{}); written.Load() != limit || fs.Bytes != limit || fs.MaxBytes != limit {
		t.Errorf("%d bytes were accepted, and statfs says %+v; want %d", written.Load(), fs, limit)
	}
}

func TestMovesIntoADirQuota(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	c.addChunkServer(time.Now)
	m := c.open("root", "demo", "/")
	dir := do[*meta.EntryResult](t, m, &meta.Make{Parent: meta.RootIno, Name: "a", Mode: meta.ModeDir}).Attr.Ino
	c.limitDir("/a", 100) // the directory may still be in the mount's log
	do[*meta.EntryResult](t, m, &meta.Make{Parent: meta.RootIno, Name: "dir", Mode: meta.ModeDir})
	writeNew(t, m, "small", "fits")
	large := writeNew(t, m, "large", strings.Repeat("x", 97))
	move := func(name string) meta.Op {
		return &meta.Rename{OldParent: meta.RootIno, OldName: name, NewParent: dir, NewName: name}
	}
	do[*meta.AttrResult](t, m, move("small"))
	for op, want := range map[meta.Op]errs.Kind{
		move("large"): errs.Quota, move("dir"): errs.CrossDevice, &meta.Link{Ino: large, Parent: dir, Name: "link"}: errs.Quota,
	} {
		if _, err := m.Exec(op); !errs.Is(err, want) {
			t.Errorf("%+v: %v, want %v", op, err, want)
		}
	}
}

// A file counts for a quota that its writer's subtree does not reach.
func TestDirQuotaHoldsThroughAHardLink(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	c.addChunkServer(time.Now)
	a := c.open("a", "demo", "/a").Root().Ino
	c.limitDir("/a", 100)
	b := c.open("b", "demo", "/b")
	file := create(t, b, b.Root().Ino, "f").Ino
	do[*meta.EmptyResult](t, b, core.Fsync{Ino: file})
	do[*meta.EntryResult](t, c.open("root", "demo", "/"), &meta.Link{Ino: file, Parent: a, Name: "link"})
	write := core.WriteFile{Ino: file, Append: true, Data: make([]byte, 60)}
	do[*meta.AttrResult](t, b, write)
	_, err := b.Exec(write)
	const want = "quota exceeded: a directory with a limit of 100 bytes may hold 40 more"
	if !errs.Is(err, errs.Quota) || err.Error() != want || !strings.Contains(errs.HintOf(err), "--path") {
		t.Errorf("got %v with the hint %q, want %q", err, errs.HintOf(err), want)
	}
}
