package kernel

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// longTimeouts are cache timeouts that no test outlives.
var longTimeouts = core.Cache{Entry: 1e12, Attr: 1e12}

// fixture is a mount with long cache timeouts and a directory d.
type fixture struct {
	t   *testing.T
	fs  *memFS
	m   *Mount
	dir meta.Ino
}

func newFixture(t *testing.T, change func(*Config)) *fixture {
	t.Helper()
	fs := newMemFS()
	m := mount(t, fs, change)
	s := &fixture{t: t, fs: fs, m: m}
	s.dir = s.remoteMake(&meta.Make{Parent: meta.RootIno, Name: "d", Mode: meta.ModeDir | 0o755})
	fs.mu.Lock()
	fs.timeouts, fs.keep = longTimeouts, true
	fs.mu.Unlock()
	return s
}

func (s *fixture) path(name string) string { return filepath.Join(s.m.Dir(), "d", name) }

// remoteMake creates an entry as another mount would, without notifying this
// kernel, and returns its inode.
func (s *fixture) remoteMake(op *meta.Make) meta.Ino {
	s.t.Helper()
	op.Cred = meta.Cred{UID: uint32(os.Getuid()), GID: uint32(os.Getgid())}
	r, err := s.fs.execRemote(op)
	must(s.t, err)
	return r.(*meta.EntryResult).Attr.Ino
}

func (s *fixture) file(name string, data string) meta.Ino {
	s.t.Helper()
	ino := s.remoteMake(&meta.Make{Parent: s.dir, Name: name, Mode: meta.ModeRegular | 0o644})
	s.fs.mu.Lock()
	defer s.fs.mu.Unlock()
	s.change(ino, data)()
	return ino
}

// change returns a function that writes to a file as another mount would.
func (s *fixture) change(ino meta.Ino, data string) func() {
	return func() {
		n := s.fs.inodes[ino]
		n.data = []byte(data)
		s.fs.touch(n)
	}
}

func (s *fixture) count(what string) int {
	s.fs.mu.Lock()
	defer s.fs.mu.Unlock()
	return s.fs.counts[what]
}

// size is what stat(2) says.
func (s *fixture) size(name string) int64 {
	s.t.Helper()
	return lstat(s.t, s.path(name)).Size
}

// start runs f, whose request is held at the Backend when start returns.
func (s *fixture) start(f func() error) (result chan error) {
	s.t.Helper()
	result = make(chan error, 1)
	go func() { result <- f() }()
	select {
	case <-s.fs.held:
	case err := <-result:
		s.t.Fatalf("ended without a request that is held: %v", err)
	}
	return result
}

func (s *fixture) stat(name string) func() error {
	return func() error {
		var st unix.Stat_t
		return unix.Lstat(s.path(name), &st)
	}
}

// waitsOrDone returns when an invalidation either waits for a reply, as it
// must, or has overtaken it.
func (s *fixture) waitsOrDone(told <-chan struct{}) {
	s.t.Helper()
	until(s.t, "the invalidation waits", func() bool {
		select {
		case <-told:
			return true
		default:
		}
		l := s.m.conn.sequencer
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.invals) > 0
	})
}

func isOp[T any](check func(T) bool) func(any) bool {
	return func(op any) bool {
		x, ok := op.(T)
		return ok && check(x)
	}
}

func lookupOf(name string) func(any) bool {
	return isOp(func(l *meta.Lookup) bool { return l.Name == name })
}

func (s *fixture) end() {
	s.t.Helper()
	unmount(s.t, s.m, s.fs)
	if n := s.m.conn.sequencer.busy.Load(); n != 0 || len(s.m.conn.sequencer.files) != 0 || s.m.conn.sequencer.first != nil {
		s.t.Errorf("left in the sequencer: busy %d, files %d", n, len(s.m.conn.sequencer.files))
	}
}

// onFirstCPU permanently binds this goroutine to a thread on the first CPU.
func onFirstCPU() error {
	runtime.LockOSThread()
	var set unix.CPUSet
	set.Set(0)
	return unix.SchedSetaffinity(0, &set)
}

// runStarved runs f on an idle-priority thread on the first CPU, so that the
// kernel applies its replies late.
func runStarved(f func() error) error {
	done := make(chan error)
	go func() {
		if err := onFirstCPU(); err != nil {
			done <- err
			return
		}
		const schedIdle = 5
		prio := int32(0)
		if _, _, e := unix.Syscall(unix.SYS_SCHED_SETSCHEDULER, 0, schedIdle, uintptr(unsafe.Pointer(&prio))); e != 0 {
			done <- e
			return
		}
		done <- f()
	}()
	return <-done
}

// appHog keeps the first processor busy until its input ends.
func appHog([]string) error {
	if err := onFirstCPU(); err != nil {
		return err
	}
	fmt.Println("busy")
	var over atomic.Bool
	var err error
	go func() {
		_, err = io.Copy(io.Discard, os.Stdin)
		over.Store(true)
	}()
	for !over.Load() { // keeping busy is its purpose
	}
	return err
}

// hogFirstCPU keeps the first CPU busy until the test ends.
func hogFirstCPU(t *testing.T) {
	t.Helper()
	if runtime.NumCPU() < 2 {
		t.Skip("the processor is needed by the mount")
	}
	for range 2 {
		hog := app(t, "hog")
		in, err := hog.StdinPipe()
		must(t, err)
		out, err := hog.StdoutPipe()
		must(t, err)
		must(t, hog.Start())
		_, err = out.Read(make([]byte, 1))
		must(t, err)
		t.Cleanup(func() {
			must(t, in.Close())
			must(t, hog.Wait())
		})
	}
}
