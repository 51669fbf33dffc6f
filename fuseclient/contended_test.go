package fuseclient_test

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// crowdedDir is a directory of a real mount, which five other sessions keep changing.
type crowdedDir struct {
	*racedMount
	name   string
	ino    meta.Ino
	others []*fuseclient.Client
	made   int
}

func newCrowdedDir(t *testing.T) *crowdedDir {
	c := newCluster(t, 1, 1)
	c.createDrive("work", 1)
	d := &crowdedDir{name: "d", racedMount: mountRaced(t, c.open("mount", "work", "/"))}
	for i := range 5 {
		d.others = append(d.others, c.open(fmt.Sprint("other", i), "work", "/"))
	}
	d.ino = d.make(d.others[0].RootIno(), d.name, meta.ModeDir|0o755, "")
	return d
}

// make creates an inode that the mount has never seen.
func (d *crowdedDir) make(parent meta.Ino, name string, mode uint32, target string) meta.Ino {
	d.made++
	op := &meta.Make{Parent: parent, Name: name, Mode: mode, Target: target, Excl: true}
	maker := d.others[d.made%len(d.others)]
	ino := do[*meta.EntryResult](d.t, maker, op).Attr.Ino
	do[*meta.EmptyResult](d.t, maker, core.SyncAll{}) // the others use it without a lookup
	return ino
}

// contend renews the contention, and lets the mount notice it.
func (d *crowdedDir) contend() {
	for range 10 {
		d.make(d.ino, fmt.Sprint("noise", d.made), meta.ModeRegular, "")
	}
	for range 2 {
		d.must(unix.Stat(d.path(d.name), new(unix.Stat_t)))
	}
}

// create calls open(2) with O_CREAT, and returns the inode. The path is not cleaned.
func (d *crowdedDir) create(path string, flags int) (meta.Ino, error) {
	d.contend()
	fd, err := unix.Open(d.dir+"/"+path, unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC|flags, 0o644)
	if err != nil {
		return 0, err
	}
	return meta.Ino(d.stat(fd).Ino), unix.Close(fd)
}

func (d *crowdedDir) rename(from, to string, flags uint) error {
	d.contend()
	return unix.Renameat2(unix.AT_FDCWD, d.path(from), unix.AT_FDCWD, d.path(to), flags)
}

func (d *crowdedDir) want(what string, err, want error) {
	d.t.Helper()
	if !errors.Is(err, want) {
		d.t.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func (d *crowdedDir) wantOpened(path string, want meta.Ino) {
	d.t.Helper()
	if ino, err := d.create(path, 0); err != nil || ino != want {
		d.t.Errorf("%s: opened inode %d, %v; want %d", path, ino, err, want)
	}
}

func (d *crowdedDir) inodeAt(name string) meta.Ino {
	return do[*meta.EntryResult](d.t, d.others[0], &meta.Lookup{Parent: d.ino, Name: name}).Attr.Ino
}

func TestNewNamesInAContendedDirectory(t *testing.T) {
	need.Time(t)
	d := newCrowdedDir(t)
	const file, dir, link = meta.ModeRegular | 0o666, meta.ModeDir | 0o755, meta.ModeSymlink | 0o777

	// The contention lasts for 2 s, which a stalled test can miss.
	for try := 0; ; try++ {
		from, to := fmt.Sprint("from", try), fmt.Sprint("to", try)
		ino, err := d.create("d/"+from, 0)
		d.must(err)
		_, lookedUpNew := d.lookedUp.Load(from)
		d.must(d.rename("d/"+from, "d/"+to, 0))
		if d.inodeAt(to) != ino {
			t.Fatal("the file is not at its new name")
		}
		if _, lookedUpTarget := d.lookedUp.Load(to); !lookedUpNew && !lookedUpTarget {
			break
		} else if try == 5 {
			t.Fatalf("looked up the created name: %v; the rename's target: %v", lookedUpNew, lookedUpTarget)
		}
	}

	// Names that exist, although the kernel has not seen them.
	d.wantOpened("d/old", d.make(d.ino, "old", file, ""))
	d.make(d.ino, "link", link, "target")
	d.wantOpened("d/link", d.make(d.ino, "target", file, ""))
	d.make(d.ino, "lock", file, "")
	_, err := d.create("d/lock", unix.O_EXCL)
	d.want("O_EXCL", err, unix.EEXIST)
	d.make(d.ino, "dir", dir, "")
	_, err = d.create("d/dir", 0)
	d.want("a directory", err, unix.EISDIR)

	// Components in the middle of a path, with the name of its last one.
	d.wantOpened("d/./a/a", d.make(d.make(d.ino, "a", dir, ""), "a", file, ""))
	d.make(d.others[0].RootIno(), "toB", link, "d/b")
	d.wantOpened("toB/b", d.make(d.make(d.ino, "b", dir, ""), "b", file, ""))
	d.make(d.ino, "c", dir, "")
	d.must(d.rename("d/target", "d/c/c", 0))

	source := d.make(d.ino, "source", file, "")
	for _, name := range []string{"kept", "exchanged", "replaced"} {
		d.make(d.ino, name, file, "")
	}
	d.make(d.ino, "empty", dir, "")
	d.want("RENAME_NOREPLACE", d.rename("d/source", "d/kept", unix.RENAME_NOREPLACE), unix.EEXIST)
	d.want("a file onto a directory", d.rename("d/source", "d/empty", 0), unix.EISDIR)
	d.must(d.rename("d/source", "d/exchanged", unix.RENAME_EXCHANGE))
	d.must(d.rename("d/exchanged", "d/replaced", 0))
	if d.inodeAt("replaced") != source {
		t.Error("the rename did not replace its target")
	}
	d.want("a missing source", d.rename("d/exchanged", "d/other", 0), unix.ENOENT)

	// Two names that each need the one retry that Linux makes.
	d.make(d.ino, "twice", link, "../second/twice")
	second := &crowdedDir{racedMount: d.racedMount, others: d.others, name: "second"}
	second.ino = d.make(d.others[0].RootIno(), second.name, dir, "")
	d.make(second.ino, "twice", link, "end")
	twice := d.make(second.ino, "end", file, "")
	second.contend()
	d.wantOpened("d/twice", twice)

	// The source is looked up twice, because the kernel knows the file that it has replaced.
	for i := range 10 {
		d.must(unix.Stat(d.path("d/replaced"), new(unix.Stat_t)))
		d.make(d.ino, "next", file, "")
		do[*meta.AttrResult](t, d.others[0], &meta.Rename{OldParent: d.ino, OldName: "next", NewParent: d.ino, NewName: "replaced"})
		d.must(d.rename("d/replaced", fmt.Sprint("d/claimed", i), 0))
		d.make(d.ino, "replaced", file, "")
	}

	// A user who may not create files there can open one that exists.
	shared := d.make(d.ino, "shared", file, "")
	root, err := os.Open(d.dir)
	d.must(err)
	defer root.Close()
	d.contend()
	opened := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		_ = unix.Setfsuid(1000)
		fd, err := unix.Openat(int(root.Fd()), "d/shared", unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
		opened <- errors.Join(err, unix.Close(fd))
	}()
	d.want(fmt.Sprint("another user's open of inode ", shared), <-opened, nil)
}

// A rename ends in the kernel after its first lookup. When the contention is over, the thread's next lookup has no GETATTR before it.
func TestLookupAfterAnAbandonedRename(t *testing.T) {
	d := newCrowdedDir(t)
	d.make(d.ino, "file", meta.ModeRegular, "")
	d.make(d.ino, "other", meta.ModeRegular, "")
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	d.want("a path through a file", d.rename("d/file/x", "d/new", 0), unix.ENOTDIR)
	d.others = d.others[:1]
	cached := make(chan error)
	go func() {
		d.contend() // a run of one writer ends it
		cached <- unix.Stat(d.path("d"), new(unix.Stat_t))
	}()
	d.must(<-cached)
	d.must(unix.Stat(d.path("d/other"), new(unix.Stat_t)))
}
