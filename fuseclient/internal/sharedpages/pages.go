//go:build linux

// Package sharedpages lets the mounts of a process keep one copy of a large file in the page cache.
//
// Their handles pass through to a file of the content mount, which has no mount point. This package decides
// which handles do so, and answers the content mount's requests through the sessions of the other mounts.
// The FUSE adapter implements the interfaces in adapter.go. See DESIGN.md.
package sharedpages

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/meta"
)

// Config configures Pages.
type Config struct {
	MinSize uint64        // smaller files are not shared
	Holder  *keeper.Scope // may be nil
	// BeforeUse is called before anything is kept at the Holder.
	BeforeUse func() error
	Metrics   *obs.Registry
	Logger    *slog.Logger
}

// Pages has the content mount of a process, and its files.
type Pages struct {
	cfg          Config
	kernel       Kernel
	start        func() error  // creates the content mount, once
	resumed      chan struct{} // closed by Resume
	opens, kills *obs.Counter
	available    *obs.Gauge

	mu        sync.Mutex   // guards the fields below, and all sharers, shares and content files; taken under a session's lock
	mount     ContentMount // constant once a share exists
	store     *shmstore.Store
	files     map[meta.Ino]*contentFile
	byKey     map[contentKey]*contentFile
	inherited []*share                 // until Resume
	sharers   map[string]*Sharer       // of the mounts that have yet to be taken over, by device
	expected  map[uint32]*sharedHandle // by the thread that is about to open the content file
	backing   map[uint64]*sharedHandle // by the handle of the content file
}

// New continues the content mount of the previous daemon, if there is one. The caller
// takes the other mounts over next, and then calls Resume.
func New(cfg Config, kernel Kernel) (*Pages, error) {
	p := &Pages{
		cfg: cfg, kernel: kernel, resumed: make(chan struct{}), files: map[meta.Ino]*contentFile{}, byKey: map[contentKey]*contentFile{},
		sharers: map[string]*Sharer{}, expected: map[uint32]*sharedHandle{}, backing: map[uint64]*sharedHandle{},
		available: cfg.Metrics.Gauge("agentdrive_shared_pages_available", "1 if the sandboxes of this host can share the pages of large files"),
		opens:     cfg.Metrics.Counter("agentdrive_shared_pages_opens_total", "Opens of large files that use shared pages"),
		kills: cfg.Metrics.Counter("agentdrive_shared_pages_kills_total",
			"Processes that were killed because they held shared pages that they must no longer see"),
	}
	cfg.Metrics.GaugeFunc("agentdrive_shared_pages_bytes", "Size of the open files that use shared pages, each counted once", p.openBytes)
	p.start = sync.OnceValue(func() error { return p.disableOn(p.create()) })
	p.available.Set(1)
	_ = p.disableOn(kernel.Check())
	if !cfg.Holder.Has(keptContentTree) {
		cfg.Holder.Drop("")
		return p, nil
	}
	p.start = func() error { return nil }
	return p, p.takeOver()
}

func (p *Pages) disableOn(err error) error {
	if err != nil {
		p.available.Set(0)
		p.cfg.Logger.Warn("each sandbox keeps its own copy of large files in memory", "err", err)
	}
	return err
}

func (p *Pages) openBytes() (total float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.files {
		if len(f.shares) > 0 {
			total += float64(f.shares[0].Version.Size)
		}
	}
	return total
}

func (p *Pages) create() (err error) {
	if err := p.cfg.BeforeUse(); err != nil {
		return err
	}
	mount, err := p.kernel.Mount(p)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mount = mount
	return p.handToKeeper()
}

// Close ends the content mount, after all other mounts. Handles and mappings fail from then on.
func (p *Pages) Close() error {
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

// OpenPath returns an O_PATH descriptor of a content file. It runs on an isolated thread.
func (p *Pages) OpenPath(content meta.Ino) (int, error) {
	return unix.Open(fmt.Sprintf("/proc/self/fd/%d/%d", p.mount.Tree(), content), unix.O_PATH|unix.O_CLOEXEC, 0)
}

// register returns the id by which the replies of a connection can name a content file.
func (p *Pages) register(c Conn, content meta.Ino) (id int32, err error) {
	fd := -1
	err = isolated.Run(func() error {
		found, err := p.OpenPath(content)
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
	if id, err = c.OpenBacking(fd); errors.Is(err, syscall.EPERM) {
		return 0, p.disableOn(err)
	}
	return id, err
}
