package kernel

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func anyOp[T any]() func(any) bool { return isOp(func(T) bool { return true }) }

// withDiscardedReply runs f, and makes the kernel discard the reply to its
// GETATTR of an inode, as a concurrent recall does.
func (s *fixture) withDiscardedReply(ino meta.Ino, f func() error) {
	s.t.Helper()
	s.fs.hang(isOp(func(g *meta.GetAttr) bool { return g.Ino == ino }))
	done := s.start(f)
	<-s.fs.invalidate(nil, core.Inval{Ino: ino, Attr: true})
	s.fs.releaseHeld()
	must(s.t, <-done)
}

// cachedFile returns a file that the kernel has read into its pages, and the handle.
func (s *fixture) cachedFile(name, data string) (meta.Ino, int) {
	s.t.Helper()
	ino := s.file(name, data)
	fd := s.open(name, unix.O_RDONLY)
	s.wantContent(fd, data)
	return ino, fd
}

func (s *fixture) wantContent(fd int, want string) {
	s.t.Helper()
	if got := s.pread(fd, 0, 4*pageSize); got != want {
		s.t.Errorf("read %d bytes, %.40q; want %d, %.40q", len(got), got, len(want), want)
	}
}

// Every call that uses the kernel's size sees another mount's append, even if
// the kernel discards the reply that reports it.
func TestGrowthDuringRecall(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	must(t, err)
	defer null.Close()
	for name, length := range map[string]func(fd int) (int, error){
		"read": func(fd int) (int, error) { return unix.Pread(fd, make([]byte, 4*pageSize), 0) },
		"lseek": func(fd int) (int, error) {
			end, err := unix.Seek(fd, 0, unix.SEEK_END)
			return int(end), err
		},
		"fstat, sendfile": func(fd int) (int, error) {
			if err := unix.Fstat(fd, new(unix.Stat_t)); err != nil {
				return 0, err
			}
			return unix.Sendfile(int(null.Fd()), fd, new(int64), 4*pageSize)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t, nil)
			ino, fd := s.cachedFile("f", "")
			for _, size := range []int{1, 10, pageSize, pageSize + 1, 3 * pageSize} {
				data := strings.Repeat("x", size)
				<-s.fs.invalidate(s.change(ino, data), core.Inval{Ino: ino})
				var got int
				s.withDiscardedReply(ino, func() (err error) {
					got, err = length(fd)
					return err
				})
				if got != size {
					t.Errorf("%d bytes, want %d", got, size)
				}
				s.wantContent(fd, data)
			}
			asked := s.count("getattr")
			s.pread(fd, 0, 1)
			if s.count("getattr") != asked {
				t.Error("attributes are not cached again")
			}
			must(t, unix.Close(fd))
			s.end()
		})
	}
}

// While a truncation is open the kernel discards all attributes, and Linux 7.3
// limits stat(2) to the size that it has.
func TestGrowthDuringTruncate(t *testing.T) {
	s := newFixture(t, nil)
	ino, fd := s.cachedFile("f", "old")
	s.fs.hang(anyOp[*meta.SetAttr]())
	done := s.start(func() error { return unix.Truncate(s.path("f"), 1) })
	<-s.fs.invalidate(s.change(ino, "old and new"), core.Inval{Ino: ino})
	if got := s.size("f"); got != 11 {
		t.Errorf("size %d, want 11", got)
	}
	s.wantContent(fd, "old and new")
	s.fs.releaseHeld()
	must(t, <-done)
	s.wantContent(fd, "o")
	must(t, unix.Close(fd))
	s.end()
}

// A write whose reply is still pending has not raised the kernel's size, so the
// size must still be raised for another mount's earlier append.
func TestGrowthDuringWrite(t *testing.T) {
	s := newFixture(t, nil)
	ino, reader := s.cachedFile("f", "")
	writer := s.open("f", unix.O_WRONLY|unix.O_APPEND)
	<-s.fs.invalidate(s.change(ino, "far"), core.Inval{Ino: ino})
	s.fs.delay(func(op any) bool { return anyOp[*meta.GetAttr]()(op) || anyOp[core.WriteFile]()(op) })
	read := s.start(func() error {
		if n, err := unix.Pread(reader, make([]byte, 3), 0); n != 3 {
			t.Errorf("read %d bytes of 3, %v", n, err)
		}
		return nil
	})
	var answerRead chan struct{}
	s.set(func(fs *memFS) { answerRead, fs.release = fs.release, make(chan struct{}) })
	written := s.start(func() error {
		_, err := unix.Write(writer, []byte("own"))
		return err
	})
	close(answerRead)
	must(t, <-read)
	s.fs.releaseHeld()
	must(t, <-written)
	must(t, unix.Close(reader))
	must(t, unix.Close(writer))
	s.end()
}

// A handle that is opened after another mount has truncated the file does not
// depend on the kernel's size.
func TestOpenAfterTruncation(t *testing.T) {
	s := newFixture(t, nil)
	need.Linux(t, 6, 7)
	ino, old := s.cachedFile("f", "a long text")
	s.fs.hang(anyOp[*meta.SetAttr]()) // no reply changes the kernel's size meanwhile
	done := s.start(func() error { return unix.Truncate(s.path("f"), 1) })
	<-s.fs.invalidate(s.change(ino, "short"), core.Inval{Ino: ino})
	fd := s.open("f", unix.O_RDONLY)
	s.wantContent(fd, "short")
	s.fs.releaseHeld()
	must(t, <-done)
	must(t, unix.Close(fd))
	must(t, unix.Close(old))
	s.end()
}

// Raising the size makes the kernel discard the reply, which must not lose a
// new mode.
func TestModeWithGrowth(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", "#!")
	wantErrno(t, "before", unix.Access(s.path("f"), unix.X_OK), unix.EACCES)
	<-s.fs.invalidate(func() {
		s.change(ino, "#!/bin/sh")()
		s.fs.inodes[ino].attr.Mode |= 0o111
	}, core.Inval{Ino: ino})
	must(t, unix.Access(s.path("f"), unix.X_OK))
	s.end()
}

// A process that has read the result of a change does not see the old size
// afterwards, even before the change's reply is written.
func TestChangeStaysVisibleOnceRead(t *testing.T) {
	for name, tt := range map[string]struct {
		op     func(any) bool
		change func(fd int) error
		want   string
	}{
		"append": {anyOp[core.WriteFile](), func(fd int) error {
			_, err := unix.Write(fd, []byte("er"))
			return err
		}, "older"},
		"cut":    {anyOp[*meta.SetAttr](), func(fd int) error { return unix.Ftruncate(fd, 1) }, "o"},
		"extend": {anyOp[*meta.SetAttr](), func(fd int) error { return unix.Ftruncate(fd, 4) }, "old\x00"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t, nil)
			s.file("f", "old")
			fd := s.open("f", unix.O_RDWR|unix.O_APPEND)
			s.size("f")
			s.fs.delay(tt.op)
			done := s.start(func() error { return tt.change(fd) })
			s.wantContent(fd, tt.want)
			var st unix.Statx_t // the size only: after a read the kernel would refetch atime
			must(t, unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_SIZE, &st))
			if int(st.Size) != len(tt.want) {
				t.Errorf("size %d after %q was read", st.Size, tt.want)
			}
			s.fs.releaseHeld()
			must(t, <-done)
			must(t, unix.Close(fd))
			s.end()
		})
	}
}

// A page that a reader fetches during an append is dropped before the append's
// reply raises the kernel's size.
func TestAppendExposesNoZeros(t *testing.T) {
	s := newFixture(t, nil)
	ino, reader := s.cachedFile("f", "old")
	writer := s.open("f", unix.O_WRONLY|unix.O_APPEND)
	s.fs.hang(anyOp[core.WriteFile]())
	done := s.start(func() error {
		_, err := unix.Write(writer, []byte("er"))
		if s.m.conn.sequencer.hasDrops(ino) {
			t.Error("the append was answered before the page was dropped")
		}
		return err
	})
	s.wantContent(reader, "old")
	s.fs.releaseHeld()
	must(t, <-done)
	s.wantContent(reader, "older")
	must(t, unix.Close(reader))
	must(t, unix.Close(writer))
	s.end()
}

// Databases grow by ftruncate, and look at the size often.
func TestCachedAfterExtendingTruncate(t *testing.T) {
	s := newFixture(t, nil)
	s.file("f", "")
	for size := int64(100); size <= 300; size += 100 {
		must(t, unix.Truncate(s.path("f"), size))
		asked := s.count("getattr")
		for range 10 {
			s.size("f")
		}
		if n := s.count("getattr") - asked; n > 2 {
			t.Errorf("%d requests for ten looks at %d bytes", n, size)
		}
	}
	s.end()
}

// A raise that is in progress does not undo a truncation.
func TestTruncateDuringRaise(t *testing.T) {
	s := newFixture(t, nil)
	ino, c := s.file("f", "0123456789"), s.m.conn
	fd := s.open("f", unix.O_RDWR)
	c.resizes.begin(ino)
	s.fs.delay(anyOp[*meta.SetAttr]())
	done := s.start(func() error { return unix.Ftruncate(fd, 1) })
	s.fs.releaseHeld()
	until(t, "the reply waits, or is written", func() bool { return c.sequencer.barrier() == nil })
	c.notifySize(c.node(ino), 10)
	c.resizes.end(ino)
	must(t, <-done)
	var st unix.Statx_t
	must(t, unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st))
	if st.Size != 1 {
		t.Errorf("the kernel's size is %d", st.Size)
	}
	must(t, unix.Close(fd))
	s.end()
}

// The drop may be waiting for the background slot that the READ occupies.
func TestDirectReadDuringStuckDrop(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", "data")
	fd := s.open("f", unix.O_RDWR|unix.O_APPEND)
	var never Call
	s.m.conn.sequencer.dropAfterReply(&never, ino, pageSpan(0, 1))
	s.wantContent(fd, "data")
	s.m.conn.sequencer.finishDrops([]*pageDrop{never.drop})
	must(t, unix.Close(fd))
	s.end()
}

// The experiment behind an exception in docs/reference/consistency.md: these calls report the
// end of a file without any request, even though its attributes and pages are invalidated.
func TestTransfersEndWithoutRequest(t *testing.T) {
	need.Linux(t, 6, 5) // older kernels ask for the size
	s := newFixture(t, nil)
	ino, fd := s.cachedFile("f", "old")
	s.file("out", "")
	out := s.open("out", os.O_WRONLY)
	var pipe [2]int
	must(t, unix.Pipe2(pipe[:], unix.O_CLOEXEC))
	defer isolated.Close(pipe[0])
	defer isolated.Close(pipe[1])
	<-s.fs.invalidate(s.change(ino, "old and new"), core.Inval{Ino: ino})
	requests := func() int { return s.count(fmt.Sprint("getattr ", ino)) + s.count("read") }
	before := requests()
	for name, transfer := range map[string]func(off *int64) (int, error){
		"sendfile":        func(off *int64) (int, error) { return unix.Sendfile(pipe[1], fd, off, pageSize) },
		"copy_file_range": func(off *int64) (int, error) { return unix.CopyFileRange(fd, off, out, nil, pageSize, 0) },
		"splice": func(off *int64) (int, error) {
			n, err := unix.Splice(fd, off, pipe[1], nil, pageSize, 0)
			return int(n), err
		},
	} {
		off := int64(len("old"))
		if n, err := transfer(&off); n != 0 || err != nil || requests() != before {
			t.Errorf("%s: %d bytes after %d requests, error %v", name, n, requests()-before, err)
		}
	}
	s.wantContent(fd, "old and new")
}

// The resize in progress may be waiting for the page that the fault has locked.
func TestFaultRaisesSizeBesideAnotherResize(t *testing.T) {
	s := newFixture(t, nil)
	ino, fd := s.cachedFile("f", "old")
	writable, err := unix.Open(s.path("f"), unix.O_RDWR|unix.O_CLOEXEC, 0)
	must(t, err)
	mapping, err := unix.Mmap(writable, 0, pageSize, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	<-s.fs.invalidate(s.change(ino, "old and new"), core.Inval{Ino: ino})
	s.m.conn.resizes.join(ino)
	must(t, os.WriteFile(t.TempDir()+"/copy", mapping[:1], 0o600)) // faults in a system call
	st, err := isolated.Statx(fd, unix.AT_STATX_DONT_SYNC)
	s.m.conn.resizes.end(ino)
	if err != nil || st.Size != 11 {
		t.Errorf("the kernel's size is %d, want 11: %v", st.Size, err)
	}
	must(t, unix.Munmap(mapping))
	must(t, unix.Close(writable))
	must(t, unix.Close(fd))
	s.end()
}
