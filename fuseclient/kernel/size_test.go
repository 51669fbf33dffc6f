package kernel

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

func anyOp[T any]() func(any) bool { return isOp(func(T) bool { return true }) }

// discarded runs f, and makes the kernel discard the reply to its request for the
// attributes of an inode, as a recall does that comes meanwhile.
func (s *scene) discarded(ino meta.Ino, f func() error) {
	s.t.Helper()
	s.fs.hang(isOp(func(g *meta.GetAttr) bool { return g.Ino == ino }))
	done := s.start(f)
	<-s.fs.invalidate(nil, core.Inval{Ino: ino, Attr: true})
	s.fs.letGo()
	must(s.t, <-done)
}

// reading returns a file that the kernel has read into its pages, and the handle.
func (s *scene) reading(name, data string) (meta.Ino, int) {
	s.t.Helper()
	ino := s.file(name, data)
	fd := s.open(name, unix.O_RDONLY)
	s.wantContent(fd, data)
	return ino, fd
}

func (s *scene) wantContent(fd int, want string) {
	s.t.Helper()
	if got := s.pread(fd, 0, 4*pageSize); got != want {
		s.t.Errorf("read %d bytes, %.40q; want %d, %.40q", len(got), got, len(want), want)
	}
}

// TestGrowthBesideRecall: what another mount has appended is there for all that goes
// by the kernel's size, though the reply that tells of it is discarded.
func TestGrowthBesideRecall(t *testing.T) {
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
			s := newScene(t, nil)
			ino, fd := s.reading("f", "")
			for _, size := range []int{1, 10, pageSize, pageSize + 1, 3 * pageSize} {
				data := strings.Repeat("x", size)
				<-s.fs.invalidate(s.change(ino, data), core.Inval{Ino: ino})
				var got int
				s.discarded(ino, func() (err error) {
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

// TestGrowthBesideOwnTruncate: while a truncation waits, the kernel discards all
// attributes, and Linux 7.3 lets stat(2) show no more than the size that it has.
func TestGrowthBesideOwnTruncate(t *testing.T) {
	s := newScene(t, nil)
	ino, fd := s.reading("f", "old")
	s.fs.hang(anyOp[*meta.SetAttr]())
	done := s.start(func() error { return unix.Truncate(s.path("f"), 1) })
	<-s.fs.invalidate(s.change(ino, "old and new"), core.Inval{Ino: ino})
	if got := s.size("f"); got != 11 {
		t.Errorf("size %d, want 11", got)
	}
	s.wantContent(fd, "old and new")
	s.fs.letGo()
	must(t, <-done)
	s.wantContent(fd, "o")
	must(t, unix.Close(fd))
	s.end()
}

// TestGrowthBesideOwnWrite: a write that the kernel has no reply to yet has not raised
// its size, and does not stand in for what another mount appended before.
func TestGrowthBesideOwnWrite(t *testing.T) {
	s := newScene(t, nil)
	ino, reader := s.reading("f", "")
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
	s.fs.letGo()
	must(t, <-written)
	must(t, unix.Close(reader))
	must(t, unix.Close(writer))
	s.end()
}

// TestOpenAfterCut: a handle opened after another mount has cut the file does not
// depend on the kernel's size.
func TestOpenAfterCut(t *testing.T) {
	s := newScene(t, nil)
	if !s.m.conn.directMaps {
		t.Skip("on this kernel readers keep their pages")
	}
	ino, old := s.reading("f", "a long text")
	s.fs.hang(anyOp[*meta.SetAttr]()) // no reply changes the kernel's size meanwhile
	done := s.start(func() error { return unix.Truncate(s.path("f"), 1) })
	<-s.fs.invalidate(s.change(ino, "short"), core.Inval{Ino: ino})
	fd := s.open("f", unix.O_RDONLY)
	s.wantContent(fd, "short")
	s.fs.letGo()
	must(t, <-done)
	must(t, unix.Close(fd))
	must(t, unix.Close(old))
	s.end()
}

// TestModeWithGrowth: raising the size has the reply discarded, which must not cost
// the kernel a new mode.
func TestModeWithGrowth(t *testing.T) {
	s := newScene(t, nil)
	ino := s.file("f", "#!")
	wantErrno(t, "before", unix.Access(s.path("f"), unix.X_OK), unix.EACCES)
	<-s.fs.invalidate(func() {
		s.change(ino, "#!/bin/sh")()
		s.fs.inodes[ino].attr.Mode |= 0o111
	}, core.Inval{Ino: ino})
	must(t, unix.Access(s.path("f"), unix.X_OK))
	s.end()
}

// TestOwnChangeOnceSeen: a process that has read what a change brought is not shown
// the file as it was, though the kernel has no reply to the change yet.
func TestOwnChangeOnceSeen(t *testing.T) {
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
			s := newScene(t, nil)
			s.file("f", "old")
			fd := s.open("f", unix.O_RDWR|unix.O_APPEND)
			s.size("f")
			s.fs.delay(tt.op)
			done := s.start(func() error { return tt.change(fd) })
			s.wantContent(fd, tt.want)
			var st unix.Statx_t // of the size alone: a read makes the kernel ask for atime
			must(t, unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_SIZE, &st))
			if int(st.Size) != len(tt.want) {
				t.Errorf("size %d after %q was read", st.Size, tt.want)
			}
			s.fs.letGo()
			must(t, <-done)
			must(t, unix.Close(fd))
			s.end()
		})
	}
}

// TestAppendUncoversNoZeros: the page that a reader fetches while an append is on
// its way is gone before the append is answered, and the kernel's size grows.
func TestAppendUncoversNoZeros(t *testing.T) {
	s := newScene(t, nil)
	ino, reader := s.reading("f", "old")
	writer := s.open("f", unix.O_WRONLY|unix.O_APPEND)
	s.fs.hang(anyOp[core.WriteFile]())
	done := s.start(func() error {
		_, err := unix.Write(writer, []byte("er"))
		if s.m.conn.led.dropping(ino) {
			t.Error("the append was answered before the page was dropped")
		}
		return err
	})
	s.wantContent(reader, "old")
	s.fs.letGo()
	must(t, <-done)
	s.wantContent(reader, "older")
	must(t, unix.Close(reader))
	must(t, unix.Close(writer))
	s.end()
}

// TestCachedAfterOwnGrowth: databases grow by ftruncate, and look at the size often.
func TestCachedAfterOwnGrowth(t *testing.T) {
	s := newScene(t, nil)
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

// TestTruncateBehindRaise: a size that was on its way does not undo a truncation.
func TestTruncateBehindRaise(t *testing.T) {
	s := newScene(t, nil)
	ino, c := s.file("f", "0123456789"), s.m.conn
	fd := s.open("f", unix.O_RDWR)
	c.resizes.begin(ino)
	s.fs.delay(anyOp[*meta.SetAttr]())
	done := s.start(func() error { return unix.Ftruncate(fd, 1) })
	s.fs.letGo()
	until(t, "the reply waits, or is written", func() bool { return c.led.barrier() == nil })
	c.raiseSize(c.node(ino), 10)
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

// TestDirectReadBesideStuckDrop: the drop may wait for the very slot that the READ has.
func TestDirectReadBesideStuckDrop(t *testing.T) {
	s := newScene(t, nil)
	ino := s.file("f", "data")
	fd := s.open("f", unix.O_RDWR|unix.O_APPEND)
	var never Call
	s.m.conn.led.refilled(&never, ino, pages(0, 1))
	s.wantContent(fd, "data")
	s.m.conn.led.dropped([]*drop{never.drop})
	must(t, unix.Close(fd))
	s.end()
}
