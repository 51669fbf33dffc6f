package kernel

import (
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// chmod changes a mode as another mount does.
func (s *fixture) chmod(ino meta.Ino, perm uint32) {
	<-s.fs.invalidate(func() {
		n := s.fs.inodes[ino]
		n.attr.Mode = n.attr.Mode&^meta.ModePerm | perm
		s.fs.touch(n)
	}, core.Inval{Ino: ino, Attr: true})
}

// wantEnd returns a function, for start or withDiscardedReply, that checks the
// result of SEEK_END.
func (s *fixture) wantEnd(fd int, want int64) func() error {
	return func() error {
		got, err := unix.Seek(fd, 0, unix.SEEK_END)
		if got != want {
			s.t.Errorf("the end is at %d, want %d", got, want)
		}
		return err
	}
}

// Another mount's truncation takes effect even if the kernel discards the reply
// that reports it.
func TestTruncationDuringRecall(t *testing.T) {
	s := newFixture(t, nil)
	ino, fd := s.cachedFile("f", "a long text")
	for _, data := range []string{"a long", "a", ""} {
		<-s.fs.invalidate(s.change(ino, data), core.Inval{Ino: ino})
		s.withDiscardedReply(ino, s.wantEnd(fd, int64(len(data))))
		s.wantContent(fd, data)
	}
	asked := s.count("getattr")
	s.pread(fd, 0, 1)
	if s.count("getattr") != asked {
		t.Error("attributes are not cached again")
	}
	must(t, unix.Close(fd))
	s.end() // no probe has left the mount busy
}

// The kernel accepts no size while a truncation is open, so the reader waits
// for it.
func TestRemoteTruncationDuringTruncate(t *testing.T) {
	s := newFixture(t, nil)
	ino, fd := s.cachedFile("f", "a long text")
	s.fs.hang(anyOp[*meta.SetAttr]())
	done := s.start(func() error { return unix.Truncate(s.path("f"), 1) })
	<-s.fs.invalidate(s.change(ino, "short"), core.Inval{Ino: ino})
	read := make(chan string, 1)
	go func() {
		buf := make([]byte, 100)
		n, _ := unix.Pread(fd, buf, 0) // an error shows as no bytes
		read <- string(buf[:max(n, 0)])
	}()
	until(t, "the reader waits, or is done", func() bool { return len(read) > 0 || s.m.conn.stats.probes.Value() > 1 })
	s.fs.releaseHeld()
	must(t, <-done)
	if got := <-read; got != "s" && got != "short" {
		t.Errorf("read %q", got)
	}
	must(t, unix.Close(fd))
	s.end()
}

// Permission checks see another mount's chmod even if the kernel discards the
// reply that reports it.
func TestChmodDuringRecall(t *testing.T) {
	need.Admin(t)
	s := newFixture(t, func(c *Config) { c.MaxRunning = 1 }) // the probe's requests need no slot
	ino := s.file("f", "#!")
	must(t, s.stat("f")())
	for _, tt := range []struct {
		perm uint32
		want error
	}{{0o755, nil}, {0o644, unix.EACCES}, {0o700, nil}} {
		must(t, s.stat("f")()) // otherwise the lookup would bring the mode
		s.chmod(ino, tt.perm)
		s.withDiscardedReply(ino, func() error {
			if err := unix.Access(s.path("f"), unix.X_OK); err != tt.want {
				t.Errorf("mode %o: %v, want %v", tt.perm, err, tt.want)
			}
			return nil
		})
	}
	s.end()
}

// The same for a sandbox's user and each inode on the path, although the mount
// is not attached in this process.
func TestChmodInSandbox(t *testing.T) {
	need.Linux(t, 6, 12)
	box, fs := nstest.Start(t), newMemFS()
	fs.timeouts = longTimeouts
	s := &fixture{t: t, fs: fs, m: intoSandbox(t, box, fs, false, nil).Mount}
	s.dir = s.remoteMake(&meta.Make{Parent: meta.RootIno, Name: "d", Mode: meta.ModeDir | 0o755})
	const cat = "setpriv --reuid 7 --regid 7 --clear-groups cat /mnt/drive/d/f"
	for _, ino := range []meta.Ino{s.file("f", "secret"), s.dir, meta.RootIno} {
		box.Must(cat + " && " + cat)
		s.chmod(ino, 0o700)
		s.withDiscardedReply(ino, func() error {
			if out, code := box.Run(cat); code == 0 {
				t.Errorf("inode %d has mode 700, and another user reads %q", ino, out)
			}
			return nil
		})
		s.chmod(ino, 0o755)
	}
	if n := s.m.conn.stats.unprobed.Value(); n != 0 {
		t.Errorf("%d probes failed", n)
	}
}

// If no probe can reach the inode, only the reply updates the kernel, and
// caching continues.
func TestProbeCannotReachInode(t *testing.T) {
	box, fs := nstest.Start(t), newMemFS()
	fs.timeouts = longTimeouts
	s := &fixture{t: t, fs: fs, dir: meta.RootIno, m: intoSandbox(t, box, fs, true, nil).Mount}
	ino := s.file("f", "")
	box.Must("test ! -x /mnt/drive/f")
	s.set(func(*memFS) { s.change(ino, "#!/bin/sh\necho runs")() })
	s.chmod(ino, 0o755)
	s.withDiscardedReply(ino, func() error { // this one may go wrong, but not the next
		box.Run("test -x /mnt/drive/f")
		return nil
	})
	if got := box.Must("test -x /mnt/drive/f && /mnt/drive/f"); got != "runs" {
		t.Errorf("got %q", got)
	}
	if n := s.m.conn.stats.unprobed.Value(); n != 1 {
		t.Errorf("%d probes failed, want 1", n)
	}
}

// A mount's own changes reach its kernel through their replies.
func TestLocalChangesNeedNoProbe(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	s := newFixture(t, nil)
	_, fd := s.cachedFile("f", "a long text")
	must(t, unix.Truncate(s.path("f"), 6))
	must(t, unix.Chmod(s.path("f"), 0o755))
	must(t, unix.Access(s.path("f"), unix.X_OK))
	s.wantContent(fd, "a long")
	if n := s.m.conn.stats.probes.Value(); n != 0 {
		t.Errorf("%d probes", n)
	}
	must(t, unix.Close(fd))
	s.end()
}

// After an append to a file that another mount has extended, the kernel has the
// true size. A concurrent read would otherwise end early.
func TestAppendAfterRemoteGrowth(t *testing.T) {
	s := newFixture(t, nil)
	ino, reader := s.cachedFile("f", "ab")
	writer := s.open("f", unix.O_WRONLY|unix.O_APPEND)
	<-s.fs.invalidate(s.change(ino, "abcdefgh"), core.Inval{Ino: ino})
	_, err := unix.Write(writer, []byte("i"))
	must(t, err)
	st, err := isolated.Statx(reader, unix.AT_STATX_DONT_SYNC)
	must(t, err)
	if st.Size != 9 {
		t.Errorf("the kernel's size is %d, want 9", st.Size)
	}
	must(t, unix.Close(reader))
	must(t, unix.Close(writer))
	s.end()
}

// An out-of-order answer with a smaller size is not taken for a truncation.
func TestOutOfOrderAnswer(t *testing.T) {
	var v attrView
	v.noteEntry(&meta.Attr{Mode: meta.ModeRegular, Size: 9, Ctime: 2})
	older, call := &meta.Attr{Mode: meta.ModeRegular, Size: 5, Ctime: 1}, &Call{op: &meta.GetAttr{}}
	if !v.noteAnswer(older, call) || v.size != 9 || v.stale != nil {
		t.Errorf("it counts: %+v", v)
	}
	call.retried = true
	if v.noteAnswer(older, call) || v.size != 5 || v.stale == nil {
		t.Errorf("asked again, it does not count: %+v", v)
	}
}

// No node is lost when the table is reallocated.
func TestNodesShrink(t *testing.T) {
	table := nodeTable{m: map[uint64]*node{}}
	const first, end = 2, 2 * shrinkFrom
	for id := uint64(first); id < end; id++ {
		table.addRefs(replyRefs{nodes: []nodeRef{{node: id}}})
	}
	for id := uint64(first + 1); id < end; id++ {
		table.forget(id, 1)
	}
	if table.lookups(first) != 1 || len(table.m) != 1 || table.peak >= shrinkFrom {
		t.Errorf("%d nodes in a map of %d", len(table.m), table.peak)
	}
}

func FuzzSystemCall(f *testing.F) {
	const read = "0 0x3 0x7ffc00000010 0x80 0x0 0xffffffffffffff9c 0x0 0x7ffc 0x7f00\n"
	if s, ok := parseSystemCall(read); !ok || s != (systemCall{0, [5]uint64{3, 0x7ffc00000010, 0x80, 0, 1<<64 - 100}}) {
		f.Errorf("%+v, %v", s, ok)
	}
	for _, seed := range []string{read, "running\n", "-1 0x7ffc 0x7f00\n", "-1 0 0 0 0 0"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if s, ok := parseSystemCall(text); ok && s.number < 0 {
			t.Errorf("%+v", s)
		}
	})
}
