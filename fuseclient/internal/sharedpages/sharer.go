//go:build linux

package sharedpages

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

const (
	releaseWait = time.Second           // covers the delay between a close and its RELEASE
	admitPoll   = 20 * time.Millisecond // between the attempts of an open that waits for a share to end
	resizeWait  = time.Second           // a resize waits for pages, which may wait for the caller's reply
	abortWait   = 2 * time.Second       // for the pages to be dropped, which a slow READ delays by up to a second
)

// MountConfig describes a mount whose handles may pass through.
type MountConfig struct {
	Device    string // as in mountinfo
	Workspace string // only its mounts use the same content files
	ReadOnly  bool
	Snapshot  bool       // no file ever changes
	Sandbox   ProcessSet // the processes that may be killed; may be nil
	Conn      Conn
	Session   Session
	Logger    *slog.Logger
}

// Sharer decides which handles of one mount pass through. The kernel allows an inode either such handles or
// ordinary handles, but not both. A nil Sharer shares nothing.
type Sharer struct {
	pages *Pages
	cfg   MountConfig // zero until the mount is served

	// Guarded by pages.mu.
	session    Session // nil unless the mount is served
	shares     map[meta.Ino]*share
	handles    map[uint64]*sharedHandle
	opening    map[meta.Ino]int // ordinary opens and truncations in progress
	disabledAt time.Time        // when the leader last said that the drive is not set to shared pages
	closed     bool             // no further share begins
}

// sharerOf returns the sharer of a device, which it creates if necessary. The caller holds mu.
func (p *Pages) sharerOf(device string) *Sharer {
	if p.sharers[device] == nil {
		p.sharers[device] = &Sharer{
			pages: p, shares: map[meta.Ino]*share{}, handles: map[uint64]*sharedHandle{}, opening: map[meta.Ino]int{},
		}
	}
	return p.sharers[device]
}

// NewSharer adds a mount, which continues the shares that the previous daemon had on its device.
func (p *Pages) NewSharer(cfg MountConfig) *Sharer {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.sharerOf(cfg.Device)
	delete(p.sharers, cfg.Device) // device numbers are reused
	m.cfg, m.session = cfg, cfg.Session
	return m
}

// Available reports whether this host can share pages. m must not be nil.
func (m *Sharer) Available() bool { return m.pages.available.Value() == 1 }

// MinSize returns the size of the smallest file that is shared. m must not be nil.
func (m *Sharer) MinSize() uint64 { return m.pages.cfg.MinSize }

// keyOf returns the zero key for a file that cannot be shared.
func (m *Sharer) keyOf(session Session, cancel <-chan struct{}, a *meta.Attr, live bool) (key contentKey, err error) {
	id := fmt.Sprint(session.DriveID(), " ", a.Ino)
	if !live {
		if id, err = session.ContentID(cancel, a); id == "" {
			return key, err
		}
	}
	return sha256.Sum256(fmt.Appendf(nil, "%q %t %q", m.cfg.Workspace, live, id)), nil
}

// fileIDKey returns a second key of fixed content, or the zero key. Compaction changes the first key but not this one, and chmod does the reverse.
func (m *Sharer) fileIDKey(session Session, cancel <-chan struct{}, a *meta.Attr) (key contentKey) {
	id, ok := session.Do(cancel, &meta.GetFileID{Ino: a.Ino, DataVersion: a.DataVersion}).Result.(*meta.BytesResult)
	if !ok || len(id.Data) == 0 {
		return key
	}
	return sha256.Sum256(fmt.Appendf(nil, "%q file %x %d", m.cfg.Workspace, id.Data, a.Size))
}

func (m *Sharer) mayBeEnabled() bool { return time.Since(m.disabledAt) > settingAge }

// mayBegin reports whether an inode is worth sharing, and has no ordinary handle. The caller holds mu.
func (m *Sharer) mayBegin(ino meta.Ino) bool {
	size, isOpen := m.cfg.Conn.Inode(ino)
	return size >= m.MinSize() && !isOpen && m.opening[ino] == 0 && !m.closed &&
		(m.cfg.ReadOnly || m.mayBeEnabled()) && m.Available()
}

// Admit precedes each open and truncation. It returns the backing id if the handle must pass through, and otherwise 0.
// m must not be nil.
func (m *Sharer) Admit(call Call, o Open) (backingID int32, _ syscall.Errno) {
	ino := o.Ino
	reads := o.Flags&syscall.O_ACCMODE == syscall.O_RDONLY && o.Thread != 0 // see OpenContent
	tries := reads && o.Flags&(syscall.O_DIRECT|syscall.O_TRUNC) == 0
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	for began, refreshed := time.Now(), false; ; {
		switch s := m.shares[ino]; {
		case s == nil && tries && m.mayBegin(ino):
			m.begin(call, ino)
			tries = false
		case s == nil:
			m.noteOpening(call, ino)
			return 0, 0
		case s.busy == nil && !s.Live && !s.leased && !refreshed: // a rollback can bring an inode back with other content
			call.Blocks()
			refreshed = s.refresh(call.Cancel())
		case s.busy == nil && reads && !s.changed:
			s.open(o.Handle, o.Thread)
			m.pages.opens.Inc()
			return s.BackingID, 0
		case s.busy == nil && time.Since(began) >= releaseWait:
			return 0, syscall.ETXTBSY
		case !m.pause(call, s.busy):
			return 0, syscall.EINTR
		}
	}
}

// pause unlocks mu for a moment, or until wake is closed. It returns false if the call is cancelled.
func (m *Sharer) pause(call Call, wake <-chan struct{}) bool {
	m.pages.mu.Unlock()
	defer m.pages.mu.Lock()
	call.Blocks()
	select {
	case <-wake:
	case <-time.After(admitPoll):
	case <-call.Cancel():
		return false
	}
	return true
}

// begin tries to create a share, and unlocks mu meanwhile.
func (m *Sharer) begin(call Call, ino meta.Ino) {
	s, session := &share{ID: rand.Uint64(), Device: m.cfg.Device, Ino: ino, sharer: m, busy: make(chan struct{})}, m.session
	m.shares[ino] = s
	m.pages.mu.Unlock()
	call.Blocks()
	ok := s.begin(session, call.Cancel())
	m.pages.mu.Lock()
	if !ok {
		s.end()
		return
	}
	close(s.busy)
	s.busy = nil
}

// noteOpening keeps a share from beginning until the node table has the call's handle. The caller holds mu.
func (m *Sharer) noteOpening(call Call, ino meta.Ino) {
	m.opening[ino]++
	call.WhenWritten(func() {
		m.pages.mu.Lock()
		defer m.pages.mu.Unlock()
		if m.opening[ino]--; m.opening[ino] == 0 {
			delete(m.opening, ino)
		}
	})
}

// AdmitOrdinary is Admit for a request that cannot wait or pass through.
func (m *Sharer) AdmitOrdinary(call Call, ino meta.Ino) bool {
	if m == nil {
		return true
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	m.noteOpening(call, ino)
	return m.shares[ino] == nil
}

// AdmitReplay is Admit for the OPEN of an inotify replay, whose handle is writable, but never writes.
// It begins no share, and does not wait.
func (m *Sharer) AdmitReplay(o Open) (backingID int32) {
	if m == nil {
		return 0
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	s := m.shares[o.Ino]
	if s == nil || s.busy != nil {
		return 0
	}
	s.open(o.Handle, o.Thread)
	return s.BackingID
}

// Release closes a handle, which need not be one that passes through.
func (m *Sharer) Release(fh uint64) {
	if m == nil {
		return
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	if h := m.handles[fh]; h != nil {
		h.closeFront()
	}
}

// Invalidate passes an invalidation on to the content mount. The result calls done once that has finished too.
func (m *Sharer) Invalidate(items []core.Inval, done func()) func() {
	if m == nil {
		return done
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	if len(m.shares) == 0 || m.session == nil {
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
			m.pages.mount.Invalidate([]core.Inval{{Ino: s.Content, Attr: true}}, pending.Done)
			continue
		}
		s.leased = false
		if s.Live {
			s.file.first.DataVersion = ^uint64(0) // a rollback must not make pages of a later version look current
		}
		s.file.recall(maxDropRepeats, pending.Done)
	}
	return func() {
		pending.Wait()
		done()
	}
}

// SyncSize gives a live content file the size that its mount is about to show, because a mapping never asks for it.
func (m *Sharer) SyncSize(a *meta.Attr) {
	if m == nil || !m.cfg.ReadOnly {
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
	p.mount.Resize(s.file.attr(a), func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		s.file.resized = version
		close(done)
	})
	p.mu.Unlock()
	select {
	case <-done:
	case <-time.After(resizeWait):
	}
}

// Stop is called after an unmount. Handles that use shared pages see no later write.
func (m *Sharer) Stop(ctx context.Context) {
	if m == nil {
		return
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	m.closed = true
	for _, s := range slices.Collect(maps.Values(m.shares)) {
		if s.Live && s.file != nil && s.refresh(ctx.Done()) {
			s.Unmounted = true
			s.save()
		}
	}
}

// CloseIfIdle keeps further shares from beginning, unless one exists. m must not be nil.
func (m *Sharer) CloseIfIdle() bool {
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	m.closed = m.closed || len(m.shares) == 0
	return len(m.shares) == 0
}

// DropAll invalidates the shared pages before an abort, which does not reach handles that pass through.
func (m *Sharer) DropAll() {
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
	go m.Invalidate(items, func() { close(dropped) })()
	m.End()
	select {
	case <-dropped:
	case <-time.After(abortWait):
	}
}

// End is called when the mount's connection has ended.
func (m *Sharer) End() {
	if m == nil {
		return
	}
	m.pages.mu.Lock()
	defer m.pages.mu.Unlock()
	m.session, m.closed = nil, true
	for _, s := range m.shares {
		s.leased = false
	}
	for _, h := range m.handles {
		h.closeFront()
	}
}
