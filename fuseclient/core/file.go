package core

import (
	"container/list"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// file is the state of an inode that has buffered data, open handles or reads
// in flight. Data moves from dirty through parts to the servers, and is visible
// to this mount's reads at every stage.
type file struct {
	ino       meta.Ino
	attr      meta.Attr // attributes after the last buffered write, if attrKnown
	attrKnown bool
	handles   int

	writeOnly bool // no readable handle since the first was opened
	watched   bool // the servers report its size: see watcher

	resizeSeq uint64 // the last record that changes its size
	resizedAt Time   // when the last such record that is durable was appended

	dirty      dirtySet // data whose publication has not started
	seq        uint64   // number of the last write
	cred       meta.Cred
	killPriv   bool // a write in dirty clears setuid and setgid
	dirtySince Time // when dirty became non-empty
	agedElem   *list.Element

	parts          []*part // data being published, in order
	lastPart       uint64  // number of the last part created
	loggedParts    int     // the first loggedParts parts have a log record
	logSize        uint64  // file size according to the log, without unlogged data
	lastRecordTime int64   // time of the newest Write in the log

	journaled uint64 // number of the last write that was reported as Placed

	waiters      []*publishWaiter
	serverWrites []*serverWrite

	reads          int           // ReadMaps in flight
	minMapVersion  uint64        // extent maps with an older data version are stale
	unversionedSeq uint64        // last Write record of unknown version; maps must be requested after it
	loggedVersion  uint64        // data version after the last log record
	truncations    []*truncation // those in the log
	mapDrops       uint64        // number of dropMap calls
	mapped         bool          // has had dirty pages of a mapping
	unlinked       bool          // its last name was removed; data is published only on demand

	stickyErr     *errs.Error // data or locks were lost; reported until all handles are closed
	pendingErr    error       // a publication failed; reported once
	syncErr       *errs.Error // data was lost while the file was closed; reported by the next fsync
	mountLockLost bool        // the loss includes a lock of MountLockOwner
}

// publishWaiter waits until the given part and all earlier ones are published
// or lost.
type publishWaiter struct {
	part uint64
	req  *request // nil if the client itself waits
	err  error    // set if data was lost meanwhile
	fn   func(err error)
}

func (wb *writeBack) ensureFile(ino meta.Ino) *file {
	f, ok := wb.files.Get(ino)
	if !ok {
		f = &file{ino: ino, dirty: newDirtySet(uint64(wb.c.cfg.BlockSize))}
		wb.files.Set(ino, f)
	}
	return f
}

// inUse reports whether the inode must stay pinned for the file's sake.
func (f *file) inUse() bool {
	return f.handles > 0 || f.dirty.bytes > 0 || len(f.parts) > 0 || len(f.serverWrites) > 0
}

// isUnchanged reports whether the servers have all of the file, and no read of its map is in flight.
func (f *file) isUnchanged() bool { return !f.hasUnpublished() && f.reads == 0 }

// hasUnpublished reports whether the servers lack a change of the file's content.
func (f *file) hasUnpublished() bool {
	return f.dirty.bytes+len(f.parts)+len(f.serverWrites)+len(f.truncations) > 0
}

// removeIfUnused removes the file's state if nothing needs it. It also clears
// the errors that end with the last handle.
func (wb *writeBack) removeIfUnused(f *file) {
	if !f.inUse() {
		wb.c.pins.unpinIfUnused(f.ino)
	}
	if f.handles == 0 {
		wb.c.journal.failuresChanged = wb.c.journal.failuresChanged || f.stickyErr != nil || f.pendingErr != nil
		f.stickyErr, f.pendingErr, f.mountLockLost = nil, nil, false
	}
	if f.inUse() || f.reads > 0 || len(f.waiters)+len(f.truncations) > 0 || f.syncErr != nil {
		return
	}
	if g, ok := wb.files.Get(f.ino); ok && g == f {
		wb.files.Delete(f.ino)
	}
}

func (wb *writeBack) openFile(ino meta.Ino, writeOnly bool) {
	if wb.c.ses.phase == phaseEnded {
		return
	}
	f := wb.ensureFile(ino)
	f.writeOnly = writeOnly && (f.handles == 0 || f.writeOnly)
	f.handles++
	wb.c.watch.update(f)
	wb.c.leases.onOpen(ino)
}

func (wb *writeBack) closeFile(ino meta.Ino) {
	f, ok := wb.files.Get(ino)
	if !ok || f.handles == 0 {
		return
	}
	f.handles--
	wb.c.watch.update(f)
	// A small file's Write costs the servers as much as its creation, so it counts against the log's window.
	small := f.handles == 0 && !f.unlinked && len(f.parts) == 0 && f.dirty.bytes <= wb.c.cfg.BlockSize/4
	if small && f.dirty.bytes > 0 && wb.c.drive.grantedBy == 0 { // a drive's only mount has nobody to tell
		wb.publishEdit(ino)
	}
	if small && wb.c.log.window > 0 {
		wb.logIntoOpenBlock(ino)
	}
	if f.handles == 0 {
		wb.c.leases.shareWhenClosed(ino)
	}
	wb.removeIfUnused(f)
}

// publishEdit logs a small file that has just been closed, so that a program that watches it on another mount
// hears of the edit soon. The first of a burst of files is sent after a few milliseconds, and the next few
// with the usual batch. The rest wait, and share blocks.
func (wb *writeBack) publishEdit(ino meta.Ino) {
	c := wb.c
	if c.now/c.cfg.DirtyAge != wb.closedAt/c.cfg.DirtyAge {
		wb.closes = 0
	}
	first := c.now-wb.closedAt > logDelay
	wb.closes, wb.closedAt = wb.closes+1, c.now
	if wb.closes > c.cfg.PromptCloses {
		return
	}
	wb.logIntoOpenBlock(ino)
	if first && c.log.sent < c.log.last {
		c.log.flushAt = min(c.log.flushAt, c.now+sliceLogDelay)
	}
}

// withLocalWrites returns the attributes to show to applications: the cached
// ones under a write lease, which include buffered writes, and otherwise a.
func (wb *writeBack) withLocalWrites(a meta.Attr) meta.Attr {
	if wb.c.leases.isAuthoritative(a.Ino) {
		return wb.c.leases.nodeOf(a.Ino).attr
	}
	return a
}

// attrAfterWrite returns the attributes for the answer to a buffered write.
func (wb *writeBack) attrAfterWrite(f *file) meta.Attr {
	return wb.withLocalWrites(meta.Attr{Ino: f.ino, Mode: meta.ModeRegular})
}

// raiseMinMapVersion records a data version that the file is known to have
// reached, so that older extent maps are rejected.
func (wb *writeBack) raiseMinMapVersion(a meta.Attr) {
	if f, ok := wb.files.Get(a.Ino); ok {
		f.minMapVersion = max(f.minMapVersion, a.DataVersion)
	}
}

// mergeWriterCred chooses the credentials of a publication that combines
// several writes, given one more write by w. Setgid without group execute
// permission survives only writes by members of the file's group, so a writer
// outside the group takes precedence.
func (f *file) mergeWriterCred(cred *meta.Cred, kill *bool, w meta.Cred, kills bool) {
	member := func(c meta.Cred) bool { return c.UID == 0 || c.GID == f.attr.GID }
	if *kill && (!kills || member(w) && !member(*cred)) {
		return
	}
	*cred, *kill = w, kills
}

// modeAfterWrite returns the mode with setuid and setgid cleared, as the
// servers will compute it. Setgid without group execute permission stays if the
// writer is in the file's group.
func modeAfterWrite(a meta.Attr, cred meta.Cred) uint32 {
	mode := a.Mode &^ meta.ModeSetuid
	if mode&0o010 != 0 || cred.UID != 0 && cred.GID != a.GID {
		mode &^= meta.ModeSetgid
	}
	return mode
}

// dropWaiters removes a cancelled request's waiters.
func (f *file) dropWaiters(r *request) {
	f.waiters = slices.DeleteFunc(f.waiters, func(w *publishWaiter) bool { return w.req == r })
}

// waitParts calls fn when all parts of a file are published or lost.
func (wb *writeBack) waitParts(f *file, r *request, fn func(error)) {
	if len(f.parts) == 0 {
		fn(nil)
		return
	}
	if r != nil {
		r.file = f
	}
	f.waiters = append(f.waiters, &publishWaiter{part: f.lastPart, req: r, fn: fn})
}

// afterPublish calls fn once everything now buffered or logged for the inode is
// durable, or at once if there is nothing. If data is lost instead, fn gets the
// error.
func (wb *writeBack) afterPublish(ino meta.Ino, r *request, fn func(error)) {
	if f, ok := wb.files.Get(ino); ok {
		wb.startUrgentPublish(f)
	}
	seq := wb.logBufferedData(ino)
	left := 1
	var lost error
	step := func(err error) {
		if lost == nil {
			lost = err
		}
		if left--; left == 0 {
			fn(lost)
		}
	}
	if f, ok := wb.files.Get(ino); ok {
		left++
		wb.waitParts(f, r, step)
	}
	if seq == 0 {
		step(nil)
		return
	}
	wb.c.log.afterDurable(seq, r, step)
}

// afterPublishAll is afterPublish for several inodes; fn gets the first error.
func (wb *writeBack) afterPublishAll(inos []meta.Ino, r *request, fn func(error)) {
	left := len(inos)
	if left == 0 {
		fn(nil)
		return
	}
	var first error
	for _, ino := range inos {
		wb.afterPublish(ino, nil, func(err error) {
			if first == nil {
				first = err
			}
			if left--; left == 0 && !r.done {
				fn(first)
			}
		})
	}
}

// dirtyInos lists the inodes with unpublished data, ascending.
func (wb *writeBack) dirtyInos() (inos []meta.Ino) {
	wb.files.Scan(func(ino meta.Ino, f *file) bool {
		if f.dirty.bytes > 0 || len(f.parts) > 0 {
			inos = append(inos, ino)
		}
		return true
	})
	return inos
}

// flushFile serves Flush. Closing a file does not publish its data. That
// happens after DirtyAge, or earlier if another mount recalls the lease.
func (wb *writeBack) flushFile(r *request, ino meta.Ino) {
	wb.afterDeferredWrites(ino, r, func() { wb.c.answer(r, &meta.EmptyResult{}, wb.takeError(ino, nil)) })
}

// syncFile serves Fsync.
func (wb *writeBack) syncFile(r *request, ino meta.Ino) {
	wb.afterSync(ino, r, func(err error) { wb.c.answer(r, &meta.EmptyResult{}, err) })
}

// afterSync calls fn with the result of an Fsync, unless r is cancelled first.
func (wb *writeBack) afterSync(ino meta.Ino, r *request, fn func(error)) {
	wb.afterDeferredWrites(ino, r, func() {
		wb.c.writeLog.afterStored(ino, r, func(err error) {
			wb.c.watch.afterAnnounced(func() {
				if !r.done { // a cancelled request must not consume the error
					fn(wb.takeSyncError(ino, err))
				}
			})
		})
	})
}

// takeSyncError is takeError for fsync and O_SYNC. It also reports, once, data
// that was lost while the file was closed. As in Linux, that error is kept
// until the kernel forgets the inode, and a process that only reads and closes
// the file does not see it.
func (wb *writeBack) takeSyncError(ino meta.Ino, err error) error {
	err = wb.takeError(ino, err)
	if f, ok := wb.files.Get(ino); ok && f.syncErr != nil {
		if err == nil {
			err = f.syncErr
		}
		f.syncErr, wb.c.journal.failuresChanged = nil, true
		wb.removeIfUnused(f)
	}
	return err
}

// takeError returns the error for a Flush, Fsync or O_SYNC write: the sticky
// error if there is one, else err (a loss while the request waited), else an
// earlier loss that has not been reported yet.
func (wb *writeBack) takeError(ino meta.Ino, err error) error {
	f, ok := wb.files.Get(ino)
	if !ok {
		return err
	}
	if f.stickyErr != nil {
		return f.stickyErr
	}
	if err == nil {
		err = f.pendingErr
	}
	wb.c.journal.failuresChanged = wb.c.journal.failuresChanged || f.pendingErr != nil
	f.pendingErr = nil
	return err
}

func (wb *writeBack) syncAll(r *request) {
	wb.afterAllDeferredWrites(r, func() { wb.syncLog(r) })
}

func (wb *writeBack) syncLog(r *request) {
	wb.afterPublishAll(wb.dirtyInos(), r, func(err error) {
		wb.c.log.afterDurable(wb.c.log.last, r, func(lost error) {
			if err == nil {
				err = lost
			}
			wb.c.watch.afterAnnounced(func() { wb.c.answer(r, &meta.EmptyResult{}, err) })
		})
	})
}
