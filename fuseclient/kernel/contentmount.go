//go:build linux

package kernel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"syscall"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/meta"
)

// SharedPagesConfig configures SharedPages.
type SharedPagesConfig struct {
	MinSize uint64        // smaller files are not shared
	Holder  *keeper.Scope // may be nil
	// BeforeUse is called before anything is kept at the Holder.
	BeforeUse func() error
	Metrics   *obs.Registry
	Logger    *slog.Logger
}

// SharedPages lets the mounts of a process keep one copy of a large file in the page cache. Their handles
// pass through to a file of the content mount, which has no mount point. See SHARED-PAGES.md.
type SharedPages struct {
	cfg          SharedPagesConfig
	start        func() error  // creates the content mount, once
	resumed      chan struct{} // closed by Resume
	opens, kills *obs.Counter
	available    *obs.Gauge

	mu        sync.Mutex // guards the fields below, and all sharers, shares and content files; taken under a Backend's lock
	mount     *Detached  // constant once a share exists
	store     *shmstore.Store
	files     map[meta.Ino]*contentFile
	byKey     map[contentKey]*contentFile
	inherited []*share                 // until Resume
	sharers   map[string]*sharer       // of the mounts that have yet to be taken over, by device
	expected  map[uint32]*sharedHandle // by the thread that is about to open the content file
	backing   map[uint64]*sharedHandle // by the handle of the content file
}

// NewSharedPages continues the content mount of the previous daemon, if there is one. The caller
// takes the other mounts over next, and then calls Resume.
func NewSharedPages(cfg SharedPagesConfig) (*SharedPages, error) {
	p := &SharedPages{
		cfg: cfg, resumed: make(chan struct{}), files: map[meta.Ino]*contentFile{}, byKey: map[contentKey]*contentFile{},
		sharers: map[string]*sharer{}, expected: map[uint32]*sharedHandle{}, backing: map[uint64]*sharedHandle{},
		available: cfg.Metrics.Gauge("agentdrive_shared_pages_available", "1 if the sandboxes of this host can share the pages of large files"),
		opens:     cfg.Metrics.Counter("agentdrive_shared_pages_opens_total", "Opens of large files that use shared pages"),
		kills: cfg.Metrics.Counter("agentdrive_shared_pages_kills_total",
			"Processes that were killed because they held shared pages that they must no longer see"),
	}
	cfg.Metrics.GaugeFunc("agentdrive_shared_pages_bytes", "Size of the open files that use shared pages, each counted once", p.openBytes)
	p.start = sync.OnceValue(func() error { return p.disableOn(p.create()) })
	p.available.Set(1)
	_ = p.disableOn(CheckSharedPages())
	if !cfg.Holder.Has(keptContentTree) {
		cfg.Holder.Drop("")
		return p, nil
	}
	p.start = func() error { return nil }
	return p, p.takeOver()
}

func (p *SharedPages) disableOn(err error) error {
	if err != nil {
		p.available.Set(0)
		p.cfg.Logger.Warn("each sandbox keeps its own copy of large files in memory", "err", err)
	}
	return err
}

func (p *SharedPages) openBytes() (total float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.files {
		if len(f.shares) > 0 {
			total += float64(f.shares[0].Version.Size)
		}
	}
	return total
}

// CheckSharedPages returns the reason why this process cannot use FUSE passthrough, or nil.
func CheckSharedPages() error {
	if !MapsIDs() {
		return errs.E("", errs.Unsupported, "Linux is older than 6.12", nil)
	}
	if ids, err := os.ReadFile("/proc/self/uid_map"); err == nil && !strings.Contains(string(ids), "4294967295") {
		return errs.E("", errs.Permission, "FUSE passthrough is not allowed in a user namespace", nil)
	}
	dev, tree, err := fusemount.NewTree(fusemount.Options{Source: contentSource, MaxWrite: maxWrite})
	if err != nil {
		return err
	}
	defer isolated.Close(tree)
	defer isolated.Close(dev)
	init := make([]byte, 16<<10)
	if _, err := unix.Read(dev, init); err != nil {
		return os.NewSyscallError("read", err)
	}
	if uint64(binary.NativeEndian.Uint32(init[inHeaderBytes+16:]))<<32&fuse.CAP_PASSTHROUGH == 0 {
		return errs.E("", errs.Unsupported, "Linux was built without CONFIG_FUSE_PASSTHROUGH", nil)
	}
	return nil
}

const contentSource = "agentdrive-shared-pages"

func (p *SharedPages) mountConfig() Config {
	return Config{
		Dir: contentSource, Source: contentSource, AllowOther: true, Sparing: true, MaxBackground: 1024,
		Holder: p.cfg.Holder, Metrics: p.cfg.Metrics, Logger: p.cfg.Logger,
	}
}

func (p *SharedPages) create() (err error) {
	if err := p.cfg.BeforeUse(); err != nil {
		return err
	}
	mount, err := NewDetached(contentBackend{p}, p.mountConfig(), Users{Namespace: -1})
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mount = mount
	return p.handToKeeper()
}

// Close ends the content mount, after all other mounts. Handles and mappings fail from then on.
func (p *SharedPages) Close() error {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	mount := p.mount
	p.mu.Unlock()
	if mount == nil {
		return nil
	}
	defer p.cfg.Holder.Drop("")
	return errors.Join(mount.Abort(), mount.Drop())
}

// openPath returns an O_PATH descriptor of a content file. It runs on an isolated thread.
func (p *SharedPages) openPath(content meta.Ino) (int, error) {
	return unix.Open(fmt.Sprintf("/proc/self/fd/%d/%d", p.mount.tree, content), unix.O_PATH|unix.O_CLOEXEC, 0)
}

// The ioctls FUSE_DEV_IOC_BACKING_OPEN and FUSE_DEV_IOC_BACKING_CLOSE.
const backingOpen, backingClose = 0x4010e501, 0x4004e502

// register returns the id by which the replies of a connection can name a content file.
func (p *SharedPages) register(c *conn, content meta.Ino) (id int32, err error) {
	fd := -1
	err = isolated.Run(func() error {
		found, err := p.openPath(content)
		if err != nil {
			return err
		}
		defer isolated.Close(found)
		path := fmt.Sprintf("/proc/self/task/%d/fd/%d", unix.Gettid(), found)
		isolated.Outside(func() { fd, err = unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0) }) // sends no request
		return err
	})
	if err != nil {
		return 0, os.NewSyscallError("open", err)
	}
	defer isolated.Close(fd)
	n, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(c.dev.FD()), backingOpen, uintptr(unsafe.Pointer(&fuse.BackingMap{Fd: int32(fd)})))
	if errno == syscall.EPERM {
		return 0, p.disableOn(os.NewSyscallError("ioctl", errno))
	} else if errno != 0 {
		return 0, os.NewSyscallError("ioctl", errno)
	}
	return int32(n), nil
}

// contentFS serves the content mount. The kernel opens a content file once for each handle that passes
// through, on the same thread. A mapping keeps only that second handle open.
type contentFS struct {
	*fileSystem
	pages *SharedPages
}

// Open implements fuse.RawFileSystem.
func (f contentFS) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	p, fh := f.pages, handleOf(in.Unique)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.backing[fh] == nil { // or the request was delivered again
		h := p.expected[in.Pid]
		if h == nil || h.share.Content != meta.Ino(in.NodeId) || in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY && h.front&replayBit == 0 {
			return fuse.EACCES
		}
		delete(p.expected, in.Pid)
		h.thread, h.backing, p.backing[fh] = 0, fh, h
		h.save()
	}
	f.conn.nodes.update(in.NodeId, func(n *node) { n.view.cachedReader = true })
	out.Fh, out.OpenFlags = fh, fuse.FOPEN_KEEP_CACHE
	return fuse.OK
}

// Release implements fuse.RawFileSystem.
func (f contentFS) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	f.pages.mu.Lock()
	if h := f.pages.backing[in.Fh]; h != nil {
		delete(f.pages.backing, in.Fh)
		h.backing = 0
		h.releaseIfUnused()
	}
	f.pages.mu.Unlock()
	f.fileSystem.Release(cancel, in)
}
