//go:build linux

package kernel

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/procs"
	"agentdrive/metaserver/meta"
)

// Backend is the client behind a mount. All methods are called concurrently.
type Backend interface {
	// Attach gives the Backend the Notifier for its invalidations. It is called
	// once, before the first request.
	Attach(n Notifier)
	// Do executes one Op of core.Request and blocks until it has the answer. It
	// calls call.Answered at the moment when the answer is decided. If the call
	// is cancelled, Do returns soon, with errs.Interrupted unless the outcome
	// is known. A *meta.EntryResult, and each entry of a *meta.DirResult with
	// Plus, carries one pin, which the caller returns through Forget.
	Do(call *Call, op any) core.Answer
	// ReadData fills dst from a plan and returns how many bytes it filled:
	// the plan's total unless dst is shorter.
	ReadData(call *Call, plan *core.FilePlan, dst []byte) (int, error)
	// Forget returns n pins of an inode. It does not block.
	Forget(ino meta.Ino, n uint64)
	// OpenFile and CloseFile count open handles of files. They do not block.
	// keep reports that the kernel's cached pages of the file are still valid.
	OpenFile(ino meta.Ino) (keep bool)
	CloseFile(ino meta.Ino)
}

// WriteOnlyOpener is a Backend that wants to know which handles cannot read.
type WriteOnlyOpener interface {
	// OpenWriteOnly is called instead of OpenFile for such handles.
	OpenWriteOnly(ino meta.Ino) (keep bool)
}

// WriteBorrower is a Backend that obeys core.WriteFile.Borrowed. Others get a copy of the data.
type WriteBorrower interface{ BorrowsWrites() }

// Config configures a mount. Zero values select the defaults.
type Config struct {
	Dir    string   // mount point, an existing directory. Required
	Root   meta.Ino // inode shown as Dir; default meta.RootIno
	Source string   // shown as the device by mount(8); default "agentdrive"
	// Mode ReadOnly makes the file system read-only. With AppendOnly a writable
	// handle cannot be mapped shared, because the mapping's changes would be
	// refused at writeback, when no caller can see the error.
	Mode       meta.MountMode
	AllowOther bool // users other than the mounting one may enter
	// RootUID and RootGID are shown as the owner of files that root owns on the
	// drive, and the files that they own are stored as root's.
	RootUID, RootGID uint32

	MaxWrite      int // bytes of a READ or WRITE; default and maximum 1 MiB
	ReadAhead     int // bytes read ahead of a sequential reader; default 1 MiB; needs root to exceed 128 KiB
	MaxBackground int // asynchronous requests of the kernel; default 128
	MaxRunning    int // concurrent requests at the Backend; more are queued; default 1024
	IdleReaders   int // most goroutines waiting in read(2); default one for each processor, at least 2
	// Sparing is for processes with hundreds of mounts: an idle mount holds
	// neither a thread nor a buffer. Each request costs one more system call.
	Sparing bool
	Spin    time.Duration // how long to poll for a single busy thread's next request; default 0

	// Deprecated: IOUring is ignored, with a notice in the log. All mounts use /dev/fuse.
	IOUring bool

	// Locks makes fcntl(2) and flock(2) locks operations of the Backend.
	// Otherwise they are local to this kernel.
	Locks bool
	// ACL enables POSIX ACLs. The kernel then fetches an inode's ACL whenever
	// it has refreshed the attributes and a user other than the owner accesses
	// the inode.
	ACL bool
	// Events makes the changes of other mounts raise inotify events, if the Backend is an EventSource.
	Events bool
	// CachedWrites sends write(2) through the page cache. Other processes on
	// this host then see the bytes before the write is answered, and before
	// other mounts do. By default, writable handles bypass the page cache for
	// both writes and reads, provided that the kernel can still map such
	// handles (Linux 6.6).
	CachedWrites bool
	// Metrics receives request counters and latencies. If it is nil, they are
	// available only through Stats. Mounts that share a registry share the
	// counters.
	Metrics *obs.Registry

	// Holder is this mount's scope at the keeper, the process that keeps the
	// connection open for the next daemon: see TakeOver. It may be nil.
	Holder *keeper.Scope

	// SharedPages, unless it is nil, holds the pages of large files for all mounts with the same
	// Workspace. A mount without a Workspace shares nothing.
	SharedPages *SharedPages
	Workspace   string
	// Sandbox has the only processes that may be killed for holding shared pages. It may be nil.
	Sandbox ProcessSet

	// Lower means that the mount is a lower layer of overlays. It hides the extended attributes that overlayfs would obey.
	// A Detached mount must then be attached at Dir.
	Lower bool
	// NoXattrs is for a snapshot in which no file has an extended attribute. The kernel then stops asking for them,
	// which overlayfs otherwise does once for each file in each overlay.
	NoXattrs bool

	// Helper mounts through fusermount3 even where mount(2) is allowed.
	Helper bool
	Logger *slog.Logger // default slog.Default()
}

// Limits of Config.
const (
	maxWrite = 1 << 20
	maxSpin  = 50 * time.Microsecond
)

// DefaultSpin is the value of Config.Spin that mounts are served with.
const DefaultSpin = maxSpin

// withDefaults validates c and returns it with defaults filled in.
func (c Config) withDefaults() (Config, error) {
	const op = "kernel.config"
	if c.Sparing {
		c.IdleReaders = cmp.Or(c.IdleReaders, 2) // each request wakes all idle readers
	}
	if c.Dir == "" {
		return c, errs.E(op, errs.Usage, "no mount point", nil)
	}
	dir, err := filepath.Abs(c.Dir)
	if err != nil {
		return c, errs.E(op, errs.Usage, c.Dir, err)
	}
	c.Dir = dir
	for _, p := range []struct {
		v        *int
		def, max int
		name     string
	}{
		{&c.MaxWrite, maxWrite, maxWrite, "MaxWrite"},
		{&c.ReadAhead, 1 << 20, 64 << 20, "ReadAhead"},
		{&c.MaxBackground, 128, 1<<16 - 1, "MaxBackground"},
		{&c.MaxRunning, 1024, 1 << 20, "MaxRunning"},
		{&c.IdleReaders, max(2, procs.Available()), 1 << 10, "IdleReaders"},
	} {
		if *p.v == 0 {
			*p.v = p.def
		}
		if *p.v < 1 || *p.v > p.max {
			return c, errs.E(op, errs.Usage, p.name+" out of range", nil)
		}
	}
	if c.MaxWrite < 4096 {
		return c, errs.E(op, errs.Usage, "MaxWrite below a page", nil)
	}
	if c.Spin < 0 || c.Spin > maxSpin {
		return c, errs.E(op, errs.Usage, "Spin must be at most "+maxSpin.String(), nil)
	}
	if c.Root == 0 {
		c.Root = meta.RootIno
	}
	if c.Source == "" {
		c.Source = "agentdrive"
	}
	if c.Metrics == nil {
		c.Metrics = obs.NewRegistry()
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return c, nil
}

func (c Config) mountOptions() fusemount.Options {
	return fusemount.Options{
		Dir: c.Dir, Source: c.Source, MaxWrite: c.MaxWrite, ReadOnly: c.Mode == meta.ReadOnly,
		AllowOther: c.AllowOther, Helper: c.Helper, Replayed: c.Events,
	}
}
