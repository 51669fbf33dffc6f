package kernel

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// inBothModes runs a test with handles that bypass the page cache where the kernel allows that, and with handles that do not.
func inBothModes(t *testing.T, test func(*testing.T, *fixture)) {
	for name, change := range map[string]func(*Config){"default": nil, "cached writes": cachedWrites} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t, change)
			test(t, s)
			s.end()
		})
	}
}

func (s *fixture) drain(ino meta.Ino, change func()) {
	<-s.fs.invalidate(change, core.Inval{Ino: ino, Drain: true})
}

func (s *fixture) wantStored(ino meta.Ino, want string) {
	s.t.Helper()
	s.set(func(fs *memFS) {
		if got := string(fs.inodes[ino].data); got != want {
			s.t.Errorf("the file has %q, want %q", got, want)
		}
	})
}

func TestWritebackKeepsOtherBytes(t *testing.T) {
	inBothModes(t, func(t *testing.T, s *fixture) {
		ino := s.file("f", "aaaa")
		reader := s.open("f", unix.O_RDONLY)
		s.pread(reader, 0, 4) // this page has no twin
		p := startDirty(t, s.path("f"))
		p.ask("x")
		s.drain(ino, s.change(ino, "abbbcc"))
		s.wantStored(ino, "xbbbcc")
		if n := s.count("writeback"); n != 1 {
			t.Errorf("%d writes for one page", n)
		}
		p.ask("y")
		s.drain(ino, s.change(ino, ""))
		s.wantStored(ino, "") // a store does not undo a truncation
		must(t, p.in.Close())
		must(t, p.cmd.Wait())
		must(t, unix.Close(reader))
	})
}

// Storing the byte that the page had at first is a change too, once a write or a writeback has replaced that byte.
func TestStoreOfTheOldByte(t *testing.T) {
	inBothModes(t, func(t *testing.T, s *fixture) {
		ino := s.file("f", "aaaa")
		p, fd := startDirty(t, s.path("f")), s.open("f", unix.O_RDWR)
		p.ask("x")
		must(t, unix.Fsync(fd))
		p.ask("a")
		s.drain(ino, s.change(ino, "xbaa"))
		s.wantStored(ino, "abaa")

		p.ask("")
		_, err := unix.Pwrite(fd, []byte("wxy"), 0)
		must(t, err)
		p.ask("a")
		s.drain(ino, s.change(ino, "wxzz"))
		s.wantStored(ino, "axzz")
		p.end()
		must(t, unix.Close(fd))
	})
}

// Another mount has shortened the file, and the kernel still has the old size and a dirty first page.
func TestAppendBelowADirtyPage(t *testing.T) {
	for left, want := range map[string]string{"": "new", "bb": "xbnew"} {
		t.Run(want, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, s *fixture) {
				ino := s.file("f", strings.Repeat("a", 3*pageSize))
				p, fd := startDirty(t, s.path("f")), s.open("f", unix.O_WRONLY|unix.O_APPEND)
				p.ask("x")
				s.set(func(*memFS) { s.change(ino, left)() })
				_, err := unix.Write(fd, []byte("new"))
				must(t, err)
				s.drain(ino, nil)
				s.wantStored(ino, want)
				p.ask("y") // a later store counts
				s.drain(ino, nil)
				s.wantStored(ino, "y"+want[1:])
				p.end()
				must(t, unix.Close(fd))
			})
		})
	}
}

// Another mount changes the file between each read and write of the writeback.
func TestWritebackUnderContention(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", "aaaa")
	p := startDirty(t, s.path("f"))
	p.ask("x")
	s.fs.hang(isOp(func(w core.WriteFile) bool {
		n := s.fs.inodes[ino]
		n.data[3]++
		s.fs.touch(n)
		return false
	}))
	s.drain(ino, nil)
	s.wantStored(ino, "xaac")
	p.end()
	s.end()
}

func TestRefusedWritebackIsALoss(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", "aaaa")
	p, fd := startDirty(t, s.path("f")), s.open("f", unix.O_RDWR)
	reader := s.open("f", unix.O_RDONLY) // it shares the mapping's pages
	p.ask("x")
	s.set(func(fs *memFS) { fs.refusal = errs.Quota })
	if unix.Fsync(fd) == nil {
		t.Error("fsync has succeeded")
	}
	if n := s.count("lost pages"); n != 1 {
		t.Errorf("the Backend was told of %d losses", n)
	}
	until(t, "the page is dropped", func() bool { return s.pread(reader, 0, 4) == "aaaa" })
	s.wantStored(ino, "aaaa")
	must(t, p.in.Close())
	must(t, unix.Close(reader))
	_, _ = p.cmd.Wait(), unix.Close(fd) // each open file reports the error once
	s.end()
}

func TestTwinsStayWithinTheirBudget(t *testing.T) {
	s := newFixture(t, cachedWrites)
	const size = twinBudget + twinBudget/4
	ino := s.file("f", strings.Repeat("a", size))
	p, fd := startDirty(t, s.path("f")), s.open("f", unix.O_RDWR)
	p.ask("x")
	s.set(func(fs *memFS) { fs.inodes[ino].data[1] = 'b' })
	for off := 1 << 20; off < size; off += 1 << 20 { // this Backend's plans are copies
		s.pread(fd, int64(off), 1<<20)
	}
	until(t, "the oldest page is written back", func() bool { return s.count("writeback") > 0 })
	p.end()
	s.set(func(fs *memFS) {
		if got := string(fs.inodes[ino].data[:3]); got != "xba" {
			t.Errorf("the file begins with %q", got)
		}
	})
	until(t, "the twins fit", func() bool { return len(s.m.conn.twins.Oldest(twinBudget)) == 0 })
	must(t, unix.Close(fd))
	until(t, "the closed file has no twins", func() bool { return len(s.m.conn.twins.Oldest(0)) == 0 })
	s.end()
}

func TestWriteRemovesCapabilities(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", "old")
	capabilities := append([]byte{1, 0, 0, 2, 1}, make([]byte, 15)...)
	for _, flags := range []int{unix.O_WRONLY | unix.O_APPEND, unix.O_RDWR} {
		fd := s.open("f", flags)
		for range 2 { // another mount sets them again while the file is open
			for name, value := range map[string][]byte{meta.XattrCapabilities: capabilities, "user.kept": {1}} {
				_, err := s.fs.execRemote(&meta.SetXattr{Ino: ino, Name: name, Value: value})
				must(t, err)
			}
			s.drain(ino, func() { s.fs.inodes[ino].attr.Xattrs = true })
			_, err := unix.Write(fd, []byte("new"))
			must(t, err)
			s.set(func(fs *memFS) {
				if got := fs.inodes[ino].xattrs; len(got) != 1 || got["user.kept"] == nil {
					t.Errorf("after a write with flags %#o, the file has %q", flags, got)
				}
			})
		}
		must(t, unix.Close(fd))
	}
	s.end()
}

// Each invalidation would block a thread behind the page that is being written back.
func TestBlockedInvalidationsAreBounded(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", "aaaa")
	p := startDirty(t, s.path("f"))
	p.ask("x")
	s.fs.hang(anyOp[core.WriteFile]())
	for range 10 * maxBlocked {
		<-s.fs.invalidate(nil, core.Inval{Ino: ino})
	}
	l := s.m.conn.sequencer
	l.mu.Lock()
	if n := l.files[ino].blocked; n > 2*maxBlocked {
		t.Errorf("%d invalidations are blocked", n)
	}
	l.mu.Unlock()
	s.fs.releaseHeld()
	p.end()
	s.wantStored(ino, "xaaa")
	s.end()
}
