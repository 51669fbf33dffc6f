//go:build linux

package kernel

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// SharingBackend is a Backend whose large files can use SharedPages.
type SharingBackend interface {
	Backend
	// MayShare reports whether the cluster allows shared pages, and the servers have all data of the file.
	MayShare(ino meta.Ino) bool
	// ContentID returns a name that only files with the same bytes have, or "" if the file is too fragmented.
	ContentID(cancel <-chan struct{}, file *meta.Attr) (string, error)
	// DriveID returns the session's drive.
	DriveID() meta.DriveID
}

// sharer decides which handles of one mount pass through. The kernel allows an inode either those or
// ordinary handles, but not both. A nil sharer shares nothing.
type sharer struct {
	pages     *SharedPages
	device    string
	conn      *conn
	workspace string
	readOnly  bool
	sandbox   ProcessSet // see Config

	// Guarded by pages.mu.
	backend    SharingBackend // nil unless the mount is served
	shares     map[meta.Ino]*share
	handles    map[uint64]*sharedHandle
	opening    map[meta.Ino]int // ordinary opens and truncations in progress
	disabledAt time.Time        // when the leader last said that the drive is not set to shared pages
	closed     bool             // no further share begins
}

// sharerOf returns the sharer of a device, which it creates if necessary. The caller holds mu.
func (p *SharedPages) sharerOf(device string) *sharer {
	if p.sharers[device] == nil {
		p.sharers[device] = &sharer{
			pages: p, device: device, shares: map[meta.Ino]*share{}, handles: map[uint64]*sharedHandle{}, opening: map[meta.Ino]int{},
		}
	}
	return p.sharers[device]
}

// newSharer returns nil if the mount cannot share.
func (m *Mount) newSharer(b Backend) *sharer {
	p := m.cfg.SharedPages
	backend, ok := b.(SharingBackend)
	if p == nil || !ok || m.cfg.Workspace == "" || m.inside {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.sharerOf(m.dev)
	delete(p.sharers, m.dev) // device numbers are reused
	s.conn, s.backend, s.workspace, s.readOnly = m.conn, backend, m.cfg.Workspace, m.cfg.Mode == meta.ReadOnly
	s.sandbox = m.cfg.Sandbox
	return s
}

// keyOf returns the zero key for a file that cannot be shared.
func (m *sharer) keyOf(backend SharingBackend, cancel <-chan struct{}, a *meta.Attr, live bool) (key contentKey, err error) {
	id := fmt.Sprint(backend.DriveID(), " ", a.Ino)
	if !live {
		if id, err = backend.ContentID(cancel, a); id == "" {
			return key, err
		}
	}
	return sha256.Sum256(fmt.Appendf(nil, "%q %t %q", m.workspace, live, id)), nil
}

// fileIDKey returns a second key of fixed content, or the zero key. Compaction changes the first key but not this one, and chmod does the reverse.
func (m *sharer) fileIDKey(backend SharingBackend, cancel <-chan struct{}, a *meta.Attr) (key contentKey) {
	id, ok := backend.Do(NewCall(cancel, 0), &meta.GetFileID{Ino: a.Ino, DataVersion: a.DataVersion}).Result.(*meta.BytesResult)
	if !ok || len(id.Data) == 0 {
		return key
	}
	return sha256.Sum256(fmt.Appendf(nil, "%q file %x %d", m.workspace, id.Data, a.Size))
}

func (m *sharer) mayBeEnabled() bool { return time.Since(m.disabledAt) > settingAge }

// mayBegin reports whether an inode is worth sharing, and has no ordinary handle. The caller holds mu.
func (m *sharer) mayBegin(ino meta.Ino) bool {
	n := m.conn.nodes.get(uint64(ino))
	return n.view.size >= m.pages.cfg.MinSize && n.opens == 0 && m.opening[ino] == 0 && !m.closed &&
		(m.readOnly || m.mayBeEnabled()) && m.pages.available.Value() == 1
}

// admit precedes each open and truncation. It returns the backing id if the handle must pass through, and otherwise 0.
func (m *sharer) admit(h *fuse.InHeader, flags uint32) (backingID int32, _ fuse.Status) {
	if m == nil {
		return 0, fuse.OK
	}
	call, ino := m.conn.call(h.Unique), meta.Ino(h.NodeId)
	reads := flags&syscall.O_ACCMODE == syscall.O_RDONLY && h.Pid != 0 // see contentFS
	tries := reads && flags&(syscall.O_DIRECT|syscall.O_TRUNC) == 0
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	for began, refreshed := time.Now(), false; ; {
		switch s := m.shares[ino]; {
		case s == nil && tries && m.mayBegin(ino):
			m.begin(call, ino)
			tries = false
		case s == nil:
			m.noteOpening(call, ino)
			return 0, fuse.OK
		case s.busy == nil && !s.Live && !s.leased && !refreshed: // a rollback can bring an inode back with other content
			call.Blocks()
			refreshed = s.refresh(call.cancel)
		case s.busy == nil && reads && !s.changed:
			s.open(handleOf(h.Unique), h.Pid)
			m.pages.opens.Inc()
			return s.BackingID, fuse.OK
		case s.busy == nil && time.Since(began) >= exitWait:
			return 0, fuse.Status(syscall.ETXTBSY)
		case !m.pause(call, s.busy):
			return 0, fuse.EINTR
		}
	}
}

// pause unlocks mu for a moment, or until wake is closed. It returns false if the call is cancelled.
func (m *sharer) pause(call *Call, wake <-chan struct{}) bool {
	m.pages.mu.Unlock()
	defer m.pages.mu.Lock()
	call.Blocks()
	select {
	case <-wake:
	case <-time.After(guardPoll):
	case <-call.cancel:
		return false
	}
	return true
}

// begin tries to create a share, and unlocks mu meanwhile.
func (m *sharer) begin(call *Call, ino meta.Ino) {
	s, backend := &share{ID: rand.Uint64(), Device: m.device, Ino: ino, sharer: m, busy: make(chan struct{})}, m.backend
	m.shares[ino] = s
	m.pages.mu.Unlock()
	call.Blocks()
	ok := s.begin(backend, call.cancel)
	m.pages.mu.Lock()
	if !ok {
		s.end()
		return
	}
	close(s.busy)
	s.busy = nil
}

// noteOpening keeps a share from beginning until the node table has the call's handle. The caller holds mu.
func (m *sharer) noteOpening(call *Call, ino meta.Ino) {
	m.opening[ino]++
	call.WhenWritten(func() {
		m.pages.mu.Lock()
		defer m.pages.mu.Unlock()
		if m.opening[ino]--; m.opening[ino] == 0 {
			delete(m.opening, ino)
		}
	})
}

// admitOrdinary is admit for a request that cannot wait or pass through.
func (m *sharer) admitOrdinary(call *Call, ino meta.Ino) bool {
	if m == nil {
		return true
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	m.noteOpening(call, ino)
	return m.shares[ino] == nil
}

// admitReplay returns the reply to a replay's OPEN of a shared inode, or nil. That handle is writable, but never writes.
func (m *sharer) admitReplay(h header) *fuse.OpenOut {
	if m == nil {
		return nil
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	s, fh := m.shares[meta.Ino(h.node)], handleOf(h.unique)|replayBit
	if s == nil || s.busy != nil {
		return nil
	}
	s.open(fh, h.pid)
	return &fuse.OpenOut{Fh: fh, OpenFlags: fuse.FOPEN_PASSTHROUGH | fuse.FOPEN_DIRECT_IO, BackingID: s.BackingID}
}

func (m *sharer) release(fh uint64) {
	if m == nil {
		return
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	if h := m.handles[fh]; h != nil {
		h.closeFront()
	}
}

// invalidate passes an invalidation on to the content mount. The result calls done once that has finished too.
func (m *sharer) invalidate(items []core.Inval, done func()) func() {
	if m == nil {
		return done
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	if len(m.shares) == 0 || m.backend == nil {
		return done
	}
	var pending sync.WaitGroup
	for _, it := range items {
		s := m.shares[it.Ino]
		if s == nil || it.Attr && !s.Live {
			continue
		}
		s.invalidations++
		if s.file == nil {
			continue
		}
		pending.Add(1)
		if it.Attr {
			m.pages.mount.conn.Invalidate([]core.Inval{{Ino: s.Content, Attr: true}}, pending.Done)
			continue
		}
		s.leased = false
		if s.Live {
			s.file.first.DataVersion = ^uint64(0) // a rollback must not make pages of a later version look current
		}
		s.file.dropPages(maxDropRepeats, pending.Done)
	}
	return func() {
		pending.Wait()
		done()
	}
}

// syncSize gives a live content file the size that its mount is about to show, because a mapping never asks for it.
func (m *sharer) syncSize(a *meta.Attr) {
	if m == nil || !m.readOnly {
		return
	}
	p, version := m.pages, versionOf(a)
	p.mu.Lock()
	s := m.shares[a.Ino]
	if s == nil || s.file == nil || !s.Live || s.Unmounted || s.file.resized == version {
		p.mu.Unlock()
		return
	}
	done := make(chan struct{})
	p.mount.conn.Resize(s.file.attr(a), func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		s.file.resized = version
		close(done)
	})
	p.mu.Unlock()
	select {
	case <-done:
	case <-time.After(briefWait):
	}
}

// StopSharing is called after an unmount. Handles that use shared pages see no later write.
func (m *Mount) StopSharing(ctx context.Context) {
	sh := m.conn.sharer
	if sh == nil {
		return
	}
	sh.pages.mu.Lock()
	defer sh.pages.mu.Unlock()
	sh.closed = true
	for _, s := range slices.Collect(maps.Values(sh.shares)) {
		if s.Live && s.file != nil && s.refresh(ctx.Done()) {
			s.Unmounted = true
			s.save()
		}
	}
}

// closeIfIdle keeps further shares from beginning, unless one exists.
func (m *sharer) closeIfIdle() bool {
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	m.closed = m.closed || len(m.shares) == 0
	return len(m.shares) == 0
}

// dropAll invalidates the shared pages before an abort, which does not reach handles that pass through.
func (m *sharer) dropAll() {
	if m == nil {
		return
	}
	dropped := make(chan struct{})
	m.pages.mu.Lock()
	var items []core.Inval
	for ino := range m.shares {
		items = append(items, core.Inval{Ino: ino})
	}
	m.pages.mu.Unlock()
	go m.invalidate(items, func() { close(dropped) })()
	m.end()
	select {
	case <-dropped:
	case <-time.After(2 * slowRead):
	}
}

// end is called when the mount's connection has ended.
func (m *sharer) end() {
	if m == nil {
		return
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	m.backend, m.closed = nil, true
	for _, s := range m.shares {
		s.leased = false
	}
	for _, h := range m.handles {
		h.closeFront()
	}
}
