package mountd_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	gofs "github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// The test binary doubles as the daemon: `serve REGISTRY DIR DRIVE BACKING
// MODE`. BACKING.log
// records what is asked of the filesystem; BACKING.away makes flushes wait.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		os.Exit(serveMain(os.Args[2:]))
	}
	os.Exit(m.Run())
}

func serveMain(a []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	n := background.NewNotifier(background.ReadyFD)
	c := mountd.Config{Drive: a[2], Path: "/", Dir: a[1], Mode: modeOf(a[4]), Log: os.Stderr}
	err := mountd.Serve(ctx, mountd.Registry(a[0]), c, serveFake(a[3]), n.Ready)
	if err != nil {
		n.Fail(err)
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// memRoot is a directory in which files of memory can be made.
type memRoot struct{ gofs.Inode }

var _ gofs.NodeCreater = (*memRoot)(nil)

func (r *memRoot) Create(ctx context.Context, name string, _, _ uint32, _ *fuse.EntryOut) (*gofs.Inode, gofs.FileHandle, uint32, syscall.Errno) {
	return r.NewInode(ctx, &gofs.MemRegularFile{}, gofs.StableAttr{}), nil, 0, 0
}

// fakeFS is a real mount that records, beside BACKING, what was asked of it.
type fakeFS struct {
	*fuse.Server
	backing string
	abort   *os.File
	once    sync.Once
	closed  chan struct{}
}

func serveFake(backing string) mountd.ServeFunc {
	return func(_ context.Context, c mountd.Config) (mountd.Filesystem, error) {
		if c.Drive == "missing" {
			return nil, errs.E("mount", errs.NotExist, "no drive "+c.Drive, nil).WithHint("create it")
		}
		opts := &gofs.Options{MountOptions: fuse.MountOptions{FsName: "agentdrive:" + c.Drive, Name: "agentdrive"}}
		server, err := gofs.Mount(c.Dir, &memRoot{}, opts)
		if err != nil {
			return nil, err
		}
		var st syscall.Stat_t
		if err := syscall.Stat(c.Dir, &st); err != nil {
			return nil, err
		}
		abort, err := openAbortSwitch(backing, unix.Minor(st.Dev))
		if err != nil {
			fmt.Fprintln(os.Stderr, err) // only root can abort the connection
		}
		return &fakeFS{Server: server, closed: make(chan struct{}), backing: backing, abort: abort}, nil
	}
}

func (m *fakeFS) away() bool {
	_, err := os.Stat(m.backing + ".away")
	return err == nil
}

func (m *fakeFS) note(what string) error {
	f, err := os.OpenFile(m.backing+".log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.WriteString(f, what+"\n")
	return err
}

func (m *fakeFS) Flush(ctx context.Context) error {
	for m.away() {
		select {
		case <-ctx.Done():
			return errs.E("flush", errs.Timeout, "servers are away", ctx.Err())
		case <-m.closed:
			return errs.E("flush", errs.Expired, "closed", nil)
		case <-time.After(10 * time.Millisecond):
		}
	}
	return m.note("flush")
}

func (m *fakeFS) Quiesce(context.Context, bool) error { return m.note("quiesce") }

func (m *fakeFS) Resume(context.Context) error { return m.note("resume") }

func (m *fakeFS) Sync(context.Context) error { return m.note("sync") }

func (m *fakeFS) Stats() []obs.Sample { return nil }

func (m *fakeFS) Health() mountd.Health {
	h := mountd.Health{Session: 7, State: mountd.StateMounted}
	if m.away() {
		h.State, h.DirtyBytes, h.DirtyFiles = mountd.StateWaiting, 123, 2
	}
	if exists(m.backing + ".lost") {
		h.Lost = "3 buffered changes could not be stored"
	}
	return h
}

func (m *fakeFS) Wait() error {
	m.Server.Wait()
	return nil
}

// Close aborts the connection: as a real filesystem does by closing its
// /dev/fuse descriptor.
func (m *fakeFS) Close() error {
	m.once.Do(func() {
		close(m.closed)
		if err := m.note("close"); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
		if _, err := m.abort.WriteString("1"); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	})
	return nil
}

// openAbortSwitch opens the file that aborts a connection, in a fusectl filesystem of its own. The
// file is opened while the mount exists, because the number later belongs to another test's mount.
func openAbortSwitch(backing string, connection uint32) (*os.File, error) {
	dir, err := os.MkdirTemp(filepath.Dir(backing), "fusectl")
	if err != nil {
		return nil, err
	}
	defer os.Remove(dir)
	if err := syscall.Mount("fusectl", dir, "fusectl", 0, ""); err != nil {
		return nil, err
	}
	defer syscall.Unmount(dir, syscall.MNT_DETACH)
	return os.OpenFile(filepath.Join(dir, fmt.Sprint(connection), "abort"), os.O_WRONLY, 0)
}

// fixture is a registry, a backing directory and a mount point.
type fixture struct {
	reg          mountd.Registry
	dir, backing string
}

func setup(t *testing.T) *fixture {
	t.Helper()
	need.FUSE(t)
	base, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	f := &fixture{reg: mountd.Registry(filepath.Join(base, "mounts")), dir: filepath.Join(base, "mnt", "a"), backing: filepath.Join(base, "backing")}
	for _, p := range []string{string(f.reg), f.backing} {
		if err := os.Mkdir(p, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		os.Remove(f.backing + ".away")
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if _, err := f.reg.StopAll(ctx, mountd.Force); err != nil {
			t.Error("cleaning up:", err)
		}
		for { // whatever a failed test left
			if _, ok, err := procfs.MountAt(f.dir); !ok || err != nil {
				return
			}
			if syscall.Unmount(f.dir, 2) != nil {
				return
			}
		}
	})
	return f
}

func modeOf(text string) (m meta.MountMode) {
	if err := m.UnmarshalText([]byte(text)); err != nil {
		panic(err)
	}
	return m
}

func (f *fixture) config(drive, mode string) mountd.Config {
	return mountd.Config{Drive: drive, Path: "/", Dir: f.dir, Mode: modeOf(mode)}
}

func (f *fixture) start(drive, mode string) (mountd.Started, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return f.reg.Start(ctx, f.config(drive, mode), background.Spec{
		Args: []string{"serve", string(f.reg), f.dir, drive, f.backing, mode},
		Log:  f.backing + ".out",
	})
}

func (f *fixture) mustStart(t *testing.T) mountd.Started {
	t.Helper()
	st, err := f.start("demo", "rw")
	if err != nil {
		t.Fatal(err)
	}
	return st
}

func (f *fixture) mounted(t *testing.T) bool {
	t.Helper()
	_, ok, err := procfs.MountAt(f.dir)
	if err != nil {
		t.Fatal(err)
	}
	return ok
}

func (f *fixture) umount(mode mountd.Mode) (mountd.Outcome, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return f.reg.Umount(ctx, f.dir, mode)
}

func (f *fixture) list(t *testing.T) []mountd.Status {
	t.Helper()
	all, err := f.reg.List(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func wantKind(t *testing.T, err error, kind errs.Kind) {
	t.Helper()
	if !errs.Is(err, kind) {
		t.Fatalf("error is %v (%v), want kind %v", err, errs.KindOf(err), kind)
	}
}

// eventually waits for a condition of another process, up to a bound that
// only a failing test reaches.
func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	for !cond() {
		if time.Now().After(deadline) {
			t.Fatal("never: " + what)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, os.ErrNotExist)
}
