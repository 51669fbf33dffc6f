//go:build linux

package sharedpages

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// share is the use of a content file by one inode of one mount. It lasts while the inode has a handle or a mapping
// that passes through, and keeps the inode open at the Session. The next daemon gets the exported fields.
type share struct {
	ID        uint64
	Device    string // of the mount
	Ino       meta.Ino
	Content   meta.Ino
	Key       contentKey
	IDKey     contentKey // see fileIDKey
	BackingID int32
	Live      bool // see contentFile
	Locked    bool // it has a meta.SharedPagesLock
	Unmounted bool // a live share must see nothing newer than Version
	shareState

	sharer    *Sharer
	file      *contentFile
	handles   int
	busy      chan struct{} // not nil while it begins or ends; closed then
	denied    bool          // the session can no longer read the inode
	changed   bool          // see vote
	unlinked  bool          // a fixed share's inode has no name, and so gets no new lease
	evictedAt time.Time
	limitedAt time.Time // when a READ through it last met its drive's bandwidth limit
	saved     shmstore.Ref

	lockMu   sync.Mutex // orders the requests for the lock, and guards unlocked
	unlocked bool
}

// shareState is what a share knows of its inode.
type shareState struct {
	Version       fileVersion // the last one that its session has read
	leased        bool        // the session will invalidate the inode before the content changes
	invalidations uint64
}

// settingAge is how long a mount remembers that its drive is not set to shared pages.
const settingAge = 5 * time.Second

// begin connects a new share with a content file, and reports whether that was possible.
func (s *share) begin(session Session, cancel <-chan struct{}) bool {
	m, p := s.sharer, s.sharer.pages
	session.OpenFile(s.Ino)
	if !session.MayShare(s.Ino) || !s.chooseKind(session, cancel) {
		return false
	}
	p.mu.Lock()
	before := s.invalidations
	p.mu.Unlock()
	plan, ok := session.Do(cancel, core.ReadFile{Ino: s.Ino, Len: 1}).Result.(*core.FilePlan)
	if !ok || !plan.Keep {
		return false
	}
	key, err := m.keyOf(session, cancel, &plan.Attr, s.Live)
	if err != nil || key == (contentKey{}) {
		return false
	}
	idKey := key
	if !s.Live {
		idKey = cmp.Or(m.fileIDKey(session, cancel, &plan.Attr), key)
	}
	if !s.join(key, idKey, &plan.Attr, before) {
		return false
	}
	id, err := p.register(m.cfg.Conn, s.Content)
	if err != nil {
		m.cfg.Logger.Warn("fuse: cannot share the pages of a file", "inode", uint64(s.Ino), "err", err)
		return false
	}
	m.SyncSize(&plan.Attr)
	p.mu.Lock()
	defer p.mu.Unlock()
	s.BackingID = id
	s.save()
	return true
}

// chooseKind makes the share fixed if its content cannot change, or else live if the mount is read-only.
func (s *share) chooseKind(session Session, cancel <-chan struct{}) bool {
	m, p := s.sharer, s.sharer.pages
	if m.cfg.Snapshot {
		return p.start() == nil
	}
	p.mu.Lock()
	enabled := m.mayBeEnabled()
	p.mu.Unlock()
	// The question comes first, so that a host on which nothing is shared has no content mount.
	var err error
	if enabled {
		err = session.Do(cancel, &meta.GetLock{Lock: meta.SharedPagesLock(s.Ino, meta.LockShared)}).Err
		enabled = err == nil
	}
	ok := (enabled || m.cfg.ReadOnly) && p.start() == nil
	p.mu.Lock()
	if errs.Is(err, errs.Unsupported) {
		m.disabledAt = time.Now()
	}
	s.Live, s.Locked = !enabled, enabled && ok
	s.save() // the next daemon has to release the lock
	p.mu.Unlock()
	return ok && (s.Live || s.setLock(session, cancel, meta.LockShared) == nil)
}

// join adds the share to the content file with either key, unless the inode was invalidated since a was read.
func (s *share) join(key, idKey contentKey, a *meta.Attr, invalidations uint64) bool {
	p := s.sharer.pages
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.invalidations != invalidations || s.sharer.closed {
		return false
	}
	s.Key, s.IDKey = key, idKey
	s.Version, s.leased, s.Content = versionOf(a), true, meta.Ino(1<<60|rand.Uint64()>>4)
	// No lease has covered the pages of a file without shares.
	if f := cmp.Or(p.byKey[idKey], p.byKey[key]); f != nil && (!f.live || len(f.shares) > 0 || versionOf(&f.first) == s.Version) {
		s.Content = f.ino
	}
	s.attach(a)
	return true
}

// attach adds the share to its content file, which it creates if necessary. The caller holds mu.
func (s *share) attach(a *meta.Attr) {
	p := s.sharer.pages
	if s.file = p.files[s.Content]; s.file == nil {
		s.file = &contentFile{pages: p, ino: s.Content, live: s.Live, first: *a, resized: s.Version}
		p.files[s.Content] = s.file
	}
	s.file.list(s.Key)
	s.file.list(s.IDKey)
	s.file.shares = append(s.file.shares, s)
}

func (s *share) setLock(session Session, cancel <-chan struct{}, kind meta.LockKind) error {
	s.lockMu.Lock()
	defer s.lockMu.Unlock()
	if s.unlocked {
		return nil
	}
	s.unlocked = kind == meta.Unlocked
	return session.Do(cancel, &meta.SetLock{Lock: meta.SharedPagesLock(s.Ino, kind)}).Err
}

// refresh reads the inode's attributes, and unlocks mu meanwhile. It reports whether the share still exists.
func (s *share) refresh(cancel <-chan struct{}) bool {
	v := s.newVote()
	s.sharer.pages.mu.Unlock()
	v.ask(cancel, &meta.GetAttr{})
	s.sharer.pages.mu.Lock()
	exists := s.sharer.shares[s.Ino] == s
	if exists {
		v.record()
	}
	return exists
}

// renewLock takes the lock again, which may have been lost with a session.
func (s *share) renewLock() {
	cfg := &s.sharer.cfg
	if err := s.setLock(cfg.Session, cfg.Conn.Ended(), meta.LockShared); err != nil {
		cfg.Logger.Debug("fuse: cannot lock a file with shared pages again", "inode", uint64(s.Ino), "err", err)
	}
}

// end removes a share that has no handle, in the background. The caller holds mu.
func (s *share) end() {
	m, p := s.sharer, s.sharer.pages
	s.busy = cmp.Or(s.busy, make(chan struct{}))
	var dropping sync.WaitGroup
	if f := s.file; f != nil {
		f.shares = slices.DeleteFunc(f.shares, func(o *share) bool { return o == s })
		if f.live && len(f.shares) > 0 && !slices.ContainsFunc(f.shares, func(o *share) bool { return o.leased }) {
			dropping.Add(1)
			f.dropPages(dropping.Done) // only the lease of s covers them
		}
		f.removeIfUnused()
	}
	session := m.session
	go func() {
		dropping.Wait()
		if session != nil && s.Locked {
			_ = s.setLock(session, m.cfg.Conn.Ended(), meta.Unlocked) // it fails only with the session, which ends the lock
		}
		p.mu.Lock()
		p.saveRecord(&s.saved, savedShare, nil)
		delete(m.shares, s.Ino)
		p.mu.Unlock()
		close(s.busy)
		if session != nil {
			session.CloseFile(s.Ino)
			m.cfg.Conn.CloseBacking(s.BackingID)
		}
	}()
}

// sharedHandle is a handle that passes through, together with the kernel's handle of the content file.
type sharedHandle struct {
	share          *share
	front, backing uint64 // 0 unless it is open
	thread         uint32 // is about to open backing, or 0
	saved          shmstore.Ref
}

// open counts a handle, unless its request was delivered before. The caller holds mu.
func (s *share) open(fh uint64, thread uint32) {
	if s.sharer.handles[fh] == nil {
		h := &sharedHandle{share: s, front: fh, thread: thread}
		h.add()
		h.save()
	}
}

// add enters a handle in the tables. The caller holds mu.
func (h *sharedHandle) add() {
	m := h.share.sharer
	h.share.handles++
	if h.front != 0 {
		m.handles[h.front] = h
	}
	if h.backing != 0 {
		m.pages.backing[h.backing] = h
	}
	if h.thread != 0 {
		m.pages.expected[h.thread] = h
	}
}

// closeFront is called with mu held.
func (h *sharedHandle) closeFront() {
	m := h.share.sharer
	if m.pages.expected[h.thread] == h {
		delete(m.pages.expected, h.thread)
	}
	delete(m.handles, h.front)
	h.front, h.thread = 0, 0
	h.releaseIfUnused()
}

// releaseIfUnused is called with mu held.
func (h *sharedHandle) releaseIfUnused() {
	h.save()
	if h.front == 0 && h.backing == 0 {
		if h.share.handles--; h.share.handles == 0 {
			h.share.end()
		}
	}
}
