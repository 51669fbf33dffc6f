package kernel

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func (s *fixture) open(name string, flags int) int {
	s.t.Helper()
	fd, err := unix.Open(s.path(name), flags, 0)
	must(s.t, err)
	return fd
}

func (s *fixture) pread(fd int, off int64, n int) string {
	s.t.Helper()
	buf := make([]byte, n)
	got, err := unix.Pread(fd, buf, off)
	must(s.t, err)
	return string(buf[:got])
}

func (s *fixture) set(change func(fs *memFS)) {
	s.fs.mu.Lock()
	defer s.fs.mu.Unlock()
	change(s.fs)
}

// changeDataOnly changes data without changing size or times, like a writer
// that restores the times.
func (s *fixture) changeDataOnly(ino meta.Ino, data string) func() {
	return func() {
		n := s.fs.inodes[ino]
		if len(n.data) != len(data) {
			s.t.Fatal("another size")
		}
		n.data = []byte(data)
	}
}

// Pages that were read under a lease stay cached until the inode or their range
// is invalidated.
func TestPagesKeptAndDropped(t *testing.T) {
	s := newFixture(t, nil)
	a, b := strings.Repeat("a", 8192), strings.Repeat("b", 8192)
	ino := s.file("f", a)
	fd := s.open("f", unix.O_RDONLY)
	if s.pread(fd, 0, 8192) != a {
		t.Fatal("first read")
	}
	// A change without an invalidation is not seen, which proves that the pages
	// are cached.
	s.set(func(*memFS) { s.changeDataOnly(ino, b)() })
	if s.pread(fd, 0, 8192) != a {
		t.Error("pages were not kept")
	}
	<-s.fs.invalidate(nil, core.Inval{Ino: ino, Attr: true})
	if s.pread(fd, 0, 8192) != a {
		t.Error("invalidating attributes dropped pages")
	}
	<-s.fs.invalidate(nil, core.Inval{Ino: ino, Off: 4096, Len: 1})
	if got := s.pread(fd, 0, 8192); got != a[:4096]+b[:4096] {
		t.Errorf("after the second page was dropped: %q... %q...", got[:1], got[4096:4097])
	}
	<-s.fs.invalidate(nil, core.Inval{Ino: ino})
	if s.pread(fd, 0, 8192) != b {
		t.Error("pages outlived the invalidation")
	}
	must(t, unix.Close(fd))
	s.end()
}

// Pages from a READ without a lease are not served to a later read, even if
// size and times are unchanged (C6).
func TestPagesWithoutLease(t *testing.T) {
	s := newFixture(t, nil)
	s.set(func(fs *memFS) { fs.timeouts, fs.keep = core.Cache{}, false })
	ino := s.file("f", "aaaa")
	fd := s.open("f", unix.O_RDONLY)
	for i := range 200 {
		want := fmt.Sprintf("%04d", i)
		s.set(func(*memFS) { s.changeDataOnly(ino, want)() })
		if got := s.pread(fd, 0, 4); got != want {
			t.Fatalf("read %q, want %q", got, want)
		}
	}
	// Without a request for attributes, the pages are dropped after dropDelay.
	until(t, "the pages are gone", func() bool {
		s.m.conn.sequencer.mu.Lock()
		defer s.m.conn.sequencer.mu.Unlock()
		return len(s.m.conn.sequencer.files) == 0
	})
	must(t, unix.Close(fd))
	s.end()
}

// Concurrent readers of an unleased file do not starve each other of pages.
func TestReadersWithoutLease(t *testing.T) {
	s := newFixture(t, nil)
	s.set(func(fs *memFS) { fs.timeouts, fs.keep = core.Cache{}, false })
	data := strings.Repeat("0123456789abcdef", 1<<14) // 256 KiB
	s.file("f", data)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 10 {
				got, err := os.ReadFile(s.path("f"))
				if err != nil || string(got) != data {
					t.Errorf("%d bytes, %v", len(got), err)
					return
				}
			}
		})
	}
	wg.Wait()
	s.end()
}

// The kernel keeps no pages that were written without a lease.
func TestWrittenPagesWithoutLease(t *testing.T) {
	s := newFixture(t, cachedWrites)
	s.set(func(fs *memFS) { fs.keep = false })
	ino := s.file("f", strings.Repeat("a", 4096))
	fd := s.open("f", unix.O_RDWR)
	_, err := unix.Pwrite(fd, bytes.Repeat([]byte("w"), 4096), 0)
	must(t, err)
	s.set(func(*memFS) { s.changeDataOnly(ino, strings.Repeat("b", 4096))() })
	if got := s.pread(fd, 0, 4096); got[0] != 'b' {
		t.Errorf("read %q after another mount wrote", got[0])
	}
	must(t, unix.Close(fd))
	s.end()
}

// The kernel keeps a page locked during a partial WRITE of it, and that WRITE
// may be waiting for the invalidation at the servers.
func TestInvalidateDuringWrite(t *testing.T) {
	s := newFixture(t, cachedWrites)
	ino := s.file("f", strings.Repeat("a", 1<<16))
	fd := s.open("f", unix.O_RDWR)
	s.pread(fd, 0, 4096)
	s.fs.hang(isOp(func(w core.WriteFile) bool { return true }))
	done := s.start(func() error {
		_, err := unix.Pwrite(fd, []byte("w"), 20_000)
		return err
	})
	<-s.fs.invalidate(s.changeDataOnly(ino, strings.Repeat("b", 1<<16)), core.Inval{Ino: ino})
	s.fs.releaseHeld()
	must(t, <-done)
	if got := s.pread(fd, 0, 1); got != "b" {
		t.Errorf("read %q far from what was written", got)
	}
	if got := s.pread(fd, 19_999, 3); got != "bwb" {
		t.Errorf("read %q around what was written, want bwb", got)
	}
	must(t, unix.Close(fd))
	s.end()
}

// No other process sees a write's bytes before it is answered. All do
// afterwards, including those that read in between.
func TestWriteIsNotSeenEarly(t *testing.T) {
	s := newFixture(t, nil)
	need.Linux(t, 6, 7)
	ino := s.file("f", strings.Repeat("a", 8192))
	rd, fd := s.open("f", unix.O_RDONLY), s.open("f", unix.O_RDWR)
	p := startDirty(t, s.path("f"))
	if got := s.pread(rd, 4090, 10); got != "aaaaaaaaaa" {
		t.Errorf("read %q", got)
	}
	for i, off := range []int64{1, 4095} {
		s.fs.hang(isOp(func(core.WriteFile) bool { return true }))
		done := s.start(func() error {
			_, err := unix.Pwrite(fd, []byte{'w', byte('0' + i)}, off)
			return err
		})
		if got := s.pread(rd, off, 2); got != "aa" {
			t.Errorf("read %q while the write is open", got)
		}
		if got := p.ask(""); i == 0 && got != "a" {
			t.Errorf("the mapping shows %q while the write is open", got)
		}
		s.fs.releaseHeld()
		must(t, <-done)
		// Check the mapping first, because read(2) makes the kernel compare
		// times.
		until(t, "the mapping shows the write", func() bool { return p.ask("") == "w" })
		if got, want := s.pread(rd, off, 2), fmt.Sprint("w", i); got != want {
			t.Errorf("read %q after the write, want %q", got, want)
		}
	}
	s.set(func(fs *memFS) {
		if fs.counts["read"] == 0 || string(fs.inodes[ino].data[:3]) != "aw0" {
			t.Errorf("%d reads, data %q", fs.counts["read"], fs.inodes[ino].data[:3])
		}
	})
	p.end()
	must(t, unix.Close(fd))
	must(t, unix.Close(rd))
	s.end()
}

// A direct WRITE has no pages locked. So an invalidation that blocks during one
// is waiting for a READ, and must keep waiting: the page that the READ fills
// could be loaded afterwards.
func TestInvalidateDuringDirectWrite(t *testing.T) {
	s := newFixture(t, nil)
	need.Linux(t, 6, 7)
	ino := s.file("f", strings.Repeat("a", 8192))
	fd := s.open("f", unix.O_RDWR)
	p := startDirty(t, s.path("f"))
	s.set(func(fs *memFS) {
		fs.hanging, fs.release = isOp(func(core.WriteFile) bool { return true }), make(chan struct{})
		fs.delayed = isOp(func(core.ReadFile) bool { return true })
	})
	wrote := s.start(func() error {
		_, err := unix.Pwrite(fd, []byte("w"), 5000)
		return err
	})
	loaded := s.start(func() error { p.ask(""); return nil })
	told := s.fs.invalidate(s.changeDataOnly(ino, strings.Repeat("b", 8192)), core.Inval{Ino: ino})
	select {
	case <-told:
		t.Error("the invalidation finished although a READ is about to fill a page")
	case <-time.After(50 * time.Millisecond): // long enough to give up
	}
	s.fs.releaseHeld()
	must(t, <-loaded)
	must(t, <-wrote)
	<-told
	if got := p.ask(""); got != "b" {
		t.Errorf("the mapping shows %q after another mount wrote b", got)
	}
	p.end()
	must(t, unix.Close(fd))
	s.end()
}

// read(2) through a direct handle fills no pages, but a page fault through it
// does. The Backend must be able to tell, because pages need a lease.
func TestFaultThroughDirectHandle(t *testing.T) {
	s := newFixture(t, nil)
	need.Linux(t, 6, 7)
	s.file("f", strings.Repeat("a", 8192))
	var direct, faults atomic.Int32
	s.fs.hang(isOp(func(r core.ReadFile) bool {
		if r.Direct {
			direct.Add(1)
		} else {
			faults.Add(1)
		}
		return false
	}))
	fd := s.open("f", unix.O_RDWR)
	s.pread(fd, 0, 10)
	if direct.Load() != 1 || faults.Load() != 0 {
		t.Errorf("pread: %d direct reads, %d that fill pages", direct.Load(), faults.Load())
	}
	p := startDirty(t, s.path("f"))
	p.ask("")
	if direct.Load() != 1 || faults.Load() == 0 {
		t.Errorf("page fault: %d direct reads, %d that fill pages", direct.Load()-1, faults.Load())
	}
	p.end()
	must(t, unix.Close(fd))
	s.end()
}

// A cached WRITE shows its bytes before it is answered. A Backend that must ask
// the servers first invalidates the page meanwhile, and the WRITE does not
// block that.
func TestInvalidateUnansweredWrite(t *testing.T) {
	s := newFixture(t, cachedWrites)
	ino := s.file("f", strings.Repeat("a", 4096))
	fd, rd := s.open("f", unix.O_RDWR), s.open("f", unix.O_RDONLY)
	s.pread(rd, 0, 10)
	s.fs.hang(isOp(func(w core.WriteFile) bool { return true }))
	done := s.start(func() error {
		_, err := unix.Pwrite(fd, []byte("w"), 5)
		return err
	})
	<-s.fs.invalidate(nil, core.Inval{Ino: ino})
	if got := s.pread(rd, 4, 3); got != "aaa" {
		t.Errorf("read %q while the write is open", got)
	}
	s.fs.releaseHeld()
	must(t, <-done)
	if got := s.pread(rd, 4, 3); got != "awa" {
		t.Errorf("read %q after the write", got)
	}
	must(t, unix.Close(fd))
	must(t, unix.Close(rd))
	s.end()
}

func cachedWrites(c *Config) { c.CachedWrites = true }

// The WRITE arrives while the invalidation waits for a READ, and would block it
// next.
func TestInvalidateWithLateWrite(t *testing.T) {
	s := newFixture(t, cachedWrites)
	ino := s.file("f", strings.Repeat("a", 1<<20))
	rd, wr := s.open("f", unix.O_RDONLY), s.open("f", unix.O_WRONLY)
	must(t, unix.Fadvise(rd, 0, 0, unix.FADV_RANDOM))
	s.fs.hang(func(op any) bool {
		switch op.(type) {
		case core.ReadFile, core.WriteFile:
			return true
		}
		return false
	})
	read := s.start(func() error {
		_, err := unix.Pread(rd, make([]byte, 100), 0)
		return err
	})
	told := s.fs.invalidate(s.changeDataOnly(ino, strings.Repeat("b", 1<<20)), core.Inval{Ino: ino})
	wrote := s.start(func() error {
		_, err := unix.Pwrite(wr, []byte("w"), 500_000)
		return err
	})
	<-told // READ and WRITE are still open
	s.fs.releaseHeld()
	must(t, <-read)
	must(t, <-wrote)
	if got := s.pread(rd, 499_999, 3); got != "bwb" {
		t.Errorf("read %q, want bwb", got)
	}
	must(t, unix.Close(rd))
	must(t, unix.Close(wr))
	s.end()
}

// During a truncation the kernel writes back no dirty pages, and an
// invalidation would wait for them.
func TestInvalidateDuringTruncate(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", strings.Repeat("a", 8192))
	p := startDirty(t, s.path("f"))
	if got := p.ask("x"); got != "a" {
		t.Errorf("the mapping shows %q", got)
	}
	fd := s.open("f", unix.O_RDWR)
	s.fs.hang(isOp(func(a *meta.SetAttr) bool { return a.Set&meta.SetSize != 0 }))
	done := s.start(func() error { return unix.Ftruncate(fd, 5000) })
	<-s.fs.invalidate(s.changeDataOnly(ino, strings.Repeat("b", 8192)), core.Inval{Ino: ino})
	s.fs.releaseHeld()
	must(t, <-done)
	got := s.pread(fd, 0, 9000)
	if want := "x" + strings.Repeat("b", 4999); got != want {
		t.Errorf("%d bytes beginning with %q, ending with %q", len(got), got[:2], got[len(got)-1:])
	}
	p.end()
	must(t, unix.Close(fd))
	s.end()
}

// Reads race with changes and their invalidations. No read returns data that
// was replaced before it began.
func TestAppliedLateReads(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", "00000000")
	var wg sync.WaitGroup
	var mu sync.Mutex
	completed := 0 // completed changes
	stop := make(chan struct{})
	for range 3 {
		fd := s.open("f", unix.O_RDONLY)
		wg.Go(func() {
			defer unix.Close(fd)
			buf := make([]byte, 8)
			for {
				select {
				case <-stop:
					return
				default:
				}
				mu.Lock()
				least := completed
				mu.Unlock()
				if _, err := unix.Pread(fd, buf, 0); err != nil {
					t.Error(err)
					return
				}
				if got, err := strconv.Atoi(string(buf)); err != nil || got < least {
					t.Errorf("read %q (%v) after change %d was complete", buf, err, least)
					return
				}
			}
		})
	}
	for i := 1; i <= 500; i++ {
		<-s.fs.invalidate(s.changeDataOnly(ino, fmt.Sprintf("%08d", i)), core.Inval{Ino: ino})
		mu.Lock()
		completed = i
		mu.Unlock()
	}
	close(stop)
	wg.Wait()
	s.end()
}

// appDirty maps a file shared, writes a byte for each line that it is sent,
// and shows the byte after it.
func appDirty(args []string) error {
	f, err := os.OpenFile(args[0], os.O_RDWR, 0)
	if err != nil {
		return err
	}
	b, err := unix.Mmap(int(f.Fd()), 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		if in.Text() != "" {
			b[0] = in.Text()[0]
		}
		fmt.Printf("%c\n", b[1])
	}
	return unix.Munmap(b)
}

// dirtyApp is a running appDirty.
type dirtyApp struct {
	t   *testing.T
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Scanner
}

func startDirty(t *testing.T, path string) *dirtyApp {
	t.Helper()
	p := &dirtyApp{t: t, cmd: app(t, "dirty", path)}
	in, err := p.cmd.StdinPipe()
	must(t, err)
	out, err := p.cmd.StdoutPipe()
	must(t, err)
	p.in, p.out = in, bufio.NewScanner(out)
	must(t, p.cmd.Start())
	return p
}

// ask sends a line and returns the answer.
func (p *dirtyApp) ask(line string) string {
	p.t.Helper()
	_, err := io.WriteString(p.in, line+"\n")
	must(p.t, err)
	if !p.out.Scan() {
		p.t.Fatal("the program ended")
	}
	return p.out.Text()
}

func (p *dirtyApp) end() {
	p.t.Helper()
	must(p.t, p.in.Close())
	must(p.t, p.cmd.Wait())
}

// An invalidation writes back the dirty pages of a mapping (C7) and makes the
// next load fault. Pages without a lease are removed from a mapping too.
func TestMappedPages(t *testing.T) {
	s := newFixture(t, nil)
	ino := s.file("f", strings.Repeat("a", 4096))
	p := startDirty(t, s.path("f"))
	ask := p.ask
	if got := ask("x"); got != "a" {
		t.Errorf("the mapping shows %q", got)
	}
	<-s.fs.invalidate(nil, core.Inval{Ino: ino})
	// The invalidation postpones a page whose WRITE is still open (C6), so it can finish first.
	until(t, "a WRITE is flagged as writeback", func() bool { return s.count("writeback") > 0 })
	s.wantStored(ino, "x"+strings.Repeat("a", 4095))
	<-s.fs.invalidate(func() { s.fs.inodes[ino].data[1] = 'b' }, core.Inval{Ino: ino})
	if got := ask(""); got != "b" {
		t.Errorf("the mapping shows %q after another mount wrote b", got)
	}
	// Without a lease the page is dropped without an invalidation.
	s.set(func(fs *memFS) { fs.keep = false })
	<-s.fs.invalidate(nil, core.Inval{Ino: ino})
	if got := ask(""); got != "b" {
		t.Errorf("the mapping shows %q", got)
	}
	s.set(func(fs *memFS) { fs.inodes[ino].data[1] = 'c' })
	until(t, "the mapping shows c", func() bool { return ask("") == "c" })
	p.end()
	s.end()
}
