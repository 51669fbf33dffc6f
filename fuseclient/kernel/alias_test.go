package kernel

import (
	"fmt"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// move renames in d as another mount does.
func (s *fixture) move(ino meta.Ino, from, to string, replaces bool) (told <-chan struct{}) {
	return s.fs.invalidate(func() {
		d := s.fs.inodes[s.dir]
		s.fs.detach(d, from)
		if replaces {
			s.fs.detach(d, to)
		}
		s.fs.attach(d, to, s.fs.inodes[ino])
		s.fs.touch(s.fs.inodes[ino])
	}, core.Inval{Dir: s.dir, Name: from}, core.Inval{Dir: s.dir, Name: to})
}

// Another mount renames a to b while this mount's rename(a, b) has looked up a
// and is looking up b. Linux would find one inode under both names and report
// success (alias.go).
func TestRenameRace(t *testing.T) {
	const file, dir = meta.ModeRegular | 0o644, meta.ModeDir | 0o755
	for name, tt := range map[string]struct {
		mode              uint32
		replaces, another bool
		flags             uint
	}{
		"file":                       {mode: file},
		"directory":                  {mode: dir},
		"file over a file":           {mode: file, replaces: true},
		"directory over a directory": {mode: dir, replaces: true},
		"file with another link":     {mode: file, another: true},
		"exchange":                   {mode: file, replaces: true, flags: unix.RENAME_EXCHANGE},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t, nil)
			ino := s.remoteMake(&meta.Make{Parent: s.dir, Name: "a", Mode: tt.mode})
			must(t, s.stat("a")())
			if tt.another {
				must(t, unix.Link(s.path("a"), s.path("c")))
			}
			if tt.replaces {
				s.remoteMake(&meta.Make{Parent: s.dir, Name: "b", Mode: tt.mode})
				s.set(func(fs *memFS) { fs.timeouts = core.Cache{} }) // old kernels would not ask for it
				must(t, s.stat("b")())
			}
			s.fs.hang(lookupOf("b"))
			done := s.start(func() error {
				return unix.Renameat2(unix.AT_FDCWD, s.path("a"), unix.AT_FDCWD, s.path("b"), tt.flags)
			})
			told := s.move(ino, "a", "b", tt.replaces)
			s.fs.releaseHeld()
			wantErrno(t, "the later rename", <-done, unix.ENOENT)
			<-told
			wantErrno(t, "the old name", s.stat("a")(), unix.ENOENT)
			must(t, unix.Close(s.open("b", unix.O_RDONLY)))
			s.end()
		})
	}
}

// The kernel removes the link from an alias, and must learn that the real inode
// has lost it.
func TestRenameOverMoved(t *testing.T) {
	s := newFixture(t, nil)
	ino, fd := s.cachedFile("a", "old")
	s.file("new", "new")
	<-s.move(ino, "a", "b", false)
	var st unix.Stat_t
	must(t, unix.Fstat(fd, &st))
	must(t, unix.Rename(s.path("new"), s.path("b")))
	must(t, unix.Fstat(fd, &st))
	if st.Nlink != 0 {
		t.Errorf("%d links", st.Nlink)
	}
	must(t, unix.Close(fd))
	s.end()
}

// An alias replaces the kernel's entry, so open files lose their path. It is
// not used for hard links on a single mount, or once the kernel has the new
// name.
func TestNoAlias(t *testing.T) {
	s := newFixture(t, nil)
	s.set(func(fs *memFS) { fs.timeouts = core.Cache{} })
	s.file("linked", "")
	for name, mode := range map[string]uint32{"file": meta.ModeRegular, "directory": meta.ModeDir} {
		ino := s.remoteMake(&meta.Make{Parent: s.dir, Name: "a", Mode: mode | 0o755})
		defer unix.Close(s.open("a", unix.O_RDONLY))
		<-s.move(ino, "a", name, false)
	}
	for _, name := range []string{"linked", "file", "directory"} {
		fd := s.open(name, unix.O_RDONLY)
		if name == "linked" {
			must(t, unix.Link(s.path(name), s.path("other")))
		}
		must(t, unix.Rename(s.path(name), s.path(name+".new")))
		if got, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd)); got != s.path(name+".new") {
			t.Errorf("%s is at %q, %v", name, got, err)
		}
		must(t, unix.Close(fd))
	}
}

// The directories on the paths to both names were moved.
func TestAliasInPath(t *testing.T) {
	s := newFixture(t, nil)
	for _, name := range []string{"a", "b"} {
		dir := s.remoteMake(&meta.Make{Parent: s.dir, Name: name, Mode: meta.ModeDir | 0o755})
		s.remoteMake(&meta.Make{Parent: dir, Name: "f", Mode: meta.ModeRegular | 0o644})
		defer unix.Close(s.open(name, unix.O_RDONLY))
		<-s.move(dir, name, name+name, false)
	}
	must(t, unix.Rename(s.path("aa/f"), s.path("bb/g")))
	must(t, s.stat("bb/g")())
}

// An entry that another mount has moved can be renamed under its new name, at
// any depth, if no other rename races with it.
func TestRenameOfMoved(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.remoteMake(&meta.Make{Parent: meta.RootIno, Name: "a", Mode: meta.ModeRegular | 0o644})
	dir := s.remoteMake(&meta.Make{Parent: meta.RootIno, Name: "x", Mode: meta.ModeDir | 0o755})
	sub := s.remoteMake(&meta.Make{Parent: dir, Name: "y", Mode: meta.ModeDir | 0o755})
	s.remoteMake(&meta.Make{Parent: sub, Name: "f", Mode: meta.ModeRegular | 0o644})
	at := func(name string) string { return s.m.Dir() + "/" + name }
	look := func(name string) error {
		var st unix.Stat_t
		return unix.Lstat(at(name), &st)
	}
	for _, name := range []string{"a", "x/y/f"} {
		must(t, look(name))
	}
	move := func(from, to meta.Ino, old, name string, ino meta.Ino) {
		<-s.fs.invalidate(func() {
			s.fs.detach(s.fs.inodes[from], old)
			s.fs.attach(s.fs.inodes[to], name, s.fs.inodes[ino])
		}, core.Inval{Dir: from, Name: old}, core.Inval{Dir: to, Name: name})
	}
	move(meta.RootIno, meta.RootIno, "a", "b", ino)
	move(dir, dir, "y", "z", sub)
	move(meta.RootIno, meta.RootIno, "x", "w", dir)
	for _, r := range [][2]string{{"b", "c"}, {"w/z/f", "w/z/g"}, {"w/z", "v"}} {
		if err := unix.Rename(at(r[0]), at(r[1])); err != nil {
			t.Errorf("%s to %s: %v", r[0], r[1], err)
		}
		must(t, look(r[1]))
	}
	s.end()
}

// While a rename is between its two lookups, another thread revalidates the target and finds the
// source there. The kernel discards that reply, so the rename still needs an alias. After an
// earlier race, the adapter does not know that the kernel has an entry to revalidate.
func TestRenameRaceAfterRace(t *testing.T) {
	s := newFixture(t, nil)
	mkdir := func(name string) meta.Ino {
		return s.remoteMake(&meta.Make{Parent: s.dir, Name: name, Mode: meta.ModeDir | 0o755})
	}
	remoteRename := func(flags uint32) {
		_, err := s.fs.execRemote(&meta.Rename{OldParent: s.dir, OldName: "a", NewParent: s.dir, NewName: "b", Flags: flags})
		must(t, err)
	}
	rename := func() error { return unix.Rename(s.path("a"), s.path("b")) }
	nodes := &s.m.conn.nodes
	mkdir("a")
	b := mkdir("b")
	must(t, s.stat("")())
	s.set(func(fs *memFS) { fs.timeouts = core.Cache{} })

	s.fs.hang(isOp(func(*meta.Rename) bool { return true }))
	done := s.start(rename)
	remoteRename(meta.RenameExchange)
	s.fs.releaseHeld()
	must(t, <-done)
	until(t, "the kernel forgets what it replaced", func() bool { return nodes.lookups(uint64(b)) == 0 })

	a := mkdir("a")
	var first sync.Once
	s.fs.hang(func(op any) (hold bool) {
		if lookupOf("b")(op) {
			first.Do(func() { hold = true })
		}
		return hold
	})
	done = s.start(rename)
	remoteRename(0)
	looked := make(chan error)
	go func() { looked <- s.stat("b")() }()
	until(t, "the target is revalidated", func() bool { return nodes.get(uint64(a)).dentry == dentryID(uint64(s.dir), "b") })
	s.fs.releaseHeld()
	wantErrno(t, "the later rename", <-done, unix.ENOENT)
	must(t, <-looked)
	s.end()
}
