package fuseclient_test

import (
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// racedMount is a real mount whose requests and invalidations a test can delay.
type racedMount struct {
	*fuseclient.Client
	kernel.Notifier
	t   *testing.T
	dir string

	trap atomic.Pointer[trap]
	late atomic.Uint64 // an inode whose invalidations do not reach the kernel

	lookedUp sync.Map // names
}

// trap holds one request on its way from the kernel to the client.
type trap struct {
	kind            meta.OpKind
	caught, release chan struct{}
}

func mountRaced(t *testing.T, c *fuseclient.Client) *racedMount {
	need.FUSE(t)
	need.Admin(t)
	r := &racedMount{Client: c, t: t, dir: t.TempDir()}
	m, err := kernel.New(r, kernel.Config{Dir: r.dir, Root: c.RootIno(), AllowOther: true})
	r.must(err)
	// A process that hangs in a call to its own mount cannot exit.
	watchdog := time.AfterFunc(30*time.Second, func() { t.Error("the test hangs: connection aborted", m.Abort()) })
	t.Cleanup(func() {
		if watchdog.Stop() {
			r.must(m.Abort())
		}
	})
	return r
}

func (r *racedMount) Attach(n kernel.Notifier) {
	r.Notifier = n
	r.Client.Attach(r)
}

func (r *racedMount) Invalidate(items []core.Inval, done func()) {
	if len(items) == 1 && items[0].Ino != 0 && uint64(items[0].Ino) == r.late.Load() {
		r.t.Cleanup(done)
		return
	}
	r.Notifier.Invalidate(items, done)
}

func (r *racedMount) Do(call *kernel.Call, op any) core.Answer {
	if o, ok := op.(*meta.Lookup); ok {
		r.lookedUp.Store(o.Name, true)
	}
	if o, ok := op.(meta.Op); ok {
		if tr := r.trap.Load(); tr != nil && tr.kind == o.Kind() && r.trap.CompareAndSwap(tr, nil) {
			call.Blocks()
			close(tr.caught)
			select {
			case <-tr.release:
			case <-call.Cancel():
			}
		}
	}
	return r.Client.Do(call, op)
}

// start runs a system call up to its first request of a kind. finish runs the rest.
func (r *racedMount) start(kind meta.OpKind, call func() error) (finish func()) {
	tr := &trap{kind, make(chan struct{}), make(chan struct{})}
	r.trap.Store(tr)
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case <-tr.caught:
	case err := <-done:
		r.t.Fatalf("the call ended without a request of kind %v: %v", kind, err)
	}
	return func() {
		close(tr.release)
		r.must(<-done)
	}
}

func (r *racedMount) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *racedMount) path(name string) string { return filepath.Join(r.dir, name) }

func (r *racedMount) open(name string) int {
	fd, err := unix.Open(r.path(name), unix.O_PATH|unix.O_CLOEXEC, 0)
	r.must(err)
	r.t.Cleanup(func() { r.must(unix.Close(fd)) })
	return fd
}

func (r *racedMount) stat(fd int) unix.Stat_t {
	var st unix.Stat_t
	r.must(unix.Fstat(fd, &st))
	return st
}

// Another mount exchanges two names after the kernel has looked one up to remove it. The
// kernel then takes the link from the wrong inode, and must learn of the right one before
// the call returns.
func TestRemovalHitsAnotherInode(t *testing.T) {
	need.Time(t)
	need.Linux(t, 6, 16)
	c := newCluster(t, 1, 1)
	for name, tt := range map[string]struct {
		kind   meta.OpKind
		mode   uint32
		strict bool
	}{
		"local-unlink":       {meta.KindUnlink, meta.ModeRegular, false},
		"local-rmdir":        {meta.KindRmdir, meta.ModeDir, false},
		"local-rename":       {meta.KindRename, meta.ModeRegular, false},
		"synchronous-unlink": {meta.KindUnlink, meta.ModeRegular, true},
		"synchronous-rmdir":  {meta.KindRmdir, meta.ModeDir, true},
		"synchronous-rename": {meta.KindRename, meta.ModeRegular, true},
	} {
		c.createDrive(name, 1)
		other := c.open(name+"-other", name, "/")
		client := c.openWith(name, name, func(cfg *fuseclient.Config) { cfg.Strict = tt.strict })
		t.Run(name, func(t *testing.T) {
			root := other.RootIno()
			for _, name := range []string{"a", "b", "new"} {
				do[*meta.EntryResult](t, other, &meta.Make{Parent: root, Name: name, Mode: tt.mode | 0o755})
			}
			m := mountRaced(t, client)
			a, b := m.open("a"), m.open("b")
			finish := m.start(tt.kind, func() error {
				switch tt.kind {
				case meta.KindUnlink:
					return unix.Unlink(m.path("b"))
				case meta.KindRmdir:
					return unix.Rmdir(m.path("b"))
				}
				return unix.Rename(m.path("new"), m.path("b"))
			})
			do[*meta.AttrResult](t, other, &meta.Rename{OldParent: root, OldName: "a", NewParent: root, NewName: "b", Flags: meta.RenameExchange})
			before := m.stat(a) // the kernel caches this
			if tt.strict {
				m.late.Store(before.Ino)
			}
			finish()
			if gotA, gotB := m.stat(a).Nlink, m.stat(b).Nlink; gotA != 0 || gotB != before.Nlink {
				t.Errorf("the removed inode has %d links and the other %d, want 0 and %d", gotA, gotB, before.Nlink)
			}
		})
	}
}
