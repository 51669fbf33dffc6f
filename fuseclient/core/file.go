package core

import (
	"container/list"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// file is the record of an inode with buffered data, open handles or reads
// under way. Data moves from dirty through parts to the server; each step
// keeps it visible to own reads.
type file struct {
	ino     meta.Ino
	attr    meta.Attr // newest of the server's that was seen, if known
	known   bool
	handles int

	writeOnly bool // no handle has been able to read since the first was opened
	watched   bool // the servers report its size: see watcher

	dirty dirtySet // not taken by a publication
	seq   uint64   // number of the last write
	cred  meta.Cred
	kill  bool // a write in dirty clears setuid and setgid
	since Time // age of dirty
	aged  *list.Element

	parts    []*part // taken and not yet published, in order
	taken    uint64  // number of the last part taken
	placed   int     // parts that have their place in the log, from the first
	logSize  uint64  // size of the file without the data that has no place in the log
	recorded int64   // time of the newest Write in the log

	journaled uint64 // number of the last write that was reported as Placed

	waiters []*waiter
	appends []*appending

	reads  int    // ReadMaps under way
	ahead  *ahead // the one that nobody asked for yet, nil if none
	fence  uint64 // version of content that maps must not be older than
	blind  uint64 // seq of the last record of data of unknown version: maps must have been asked for after it
	newest uint64 // version of content after the last record of the log
	cuts   []*cut // truncations in the log
	drops  uint64 // counts what dropMap was told
	mapped bool   // has had dirty pages of a mapping
	dead   bool   // its last name went: data nobody asks for is not published

	lost      *errs.Error // session loss: reported until all handles are closed
	failed    error       // publication failed: reported once
	untold    *errs.Error // data was lost while nobody had the file open: the next fsync says so
	guardLost bool        // lost includes a lock of MountLockOwner
}

// waiter waits until part no and all before it are published or lost.
type waiter struct {
	no  uint64
	req *request // nil for the client's own
	err error    // what was lost meanwhile
	fn  func(err error)
}

func (wb *writeBack) fileOf(ino meta.Ino) *file {
	f, ok := wb.files.Get(ino)
	if !ok {
		f = &file{ino: ino, dirty: newDirtySet(uint64(wb.c.cfg.BlockSize))}
		wb.files.Set(ino, f)
	}
	return f
}

// inUse reports whether the inode must stay pinned for the file's sake.
func (f *file) inUse() bool {
	return f.handles > 0 || f.dirty.bytes > 0 || len(f.parts) > 0 || len(f.appends) > 0
}

// reap removes the record when nothing needs it.
func (wb *writeBack) reap(f *file) {
	if !f.inUse() {
		wb.c.pins.settlePin(f.ino)
	}
	if f.handles == 0 {
		wb.c.journal.failures = wb.c.journal.failures || f.lost != nil || f.failed != nil
		f.lost, f.failed, f.guardLost = nil, nil, false
	}
	if f.inUse() || f.reads > 0 || len(f.waiters)+len(f.cuts) > 0 || f.untold != nil {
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
	f := wb.fileOf(ino)
	f.writeOnly = writeOnly && (f.handles == 0 || f.writeOnly)
	f.handles++
	wb.c.watch.update(f)
}

func (wb *writeBack) closeFile(ino meta.Ino) {
	f, ok := wb.files.Get(ino)
	if !ok || f.handles == 0 {
		return
	}
	f.handles--
	wb.c.watch.update(f)
	wb.reap(f)
}

// merged returns what applications shall see when the server says a.
func (wb *writeBack) merged(a meta.Attr) meta.Attr {
	if wb.c.leases.own(a.Ino) {
		return wb.c.leases.nodeOf(a.Ino).attr
	}
	return a
}

// ownAttr returns what applications shall see of a file just written.
func (wb *writeBack) ownAttr(f *file) meta.Attr {
	return wb.merged(meta.Attr{Ino: f.ino, Mode: meta.ModeRegular})
}

// raiseFence notes the version that an own truncate or append made.
func (wb *writeBack) raiseFence(a meta.Attr) {
	if f, ok := wb.files.Get(a.Ino); ok {
		f.fence = max(f.fence, a.DataVersion)
	}
}

// joinWriter adds a write by w to what is published as one by cred. Setgid
// without group execution survives only writers of the file's group, so that
// one who is not must be the one named.
func (f *file) joinWriter(cred *meta.Cred, kill *bool, w meta.Cred, kills bool) {
	member := func(c meta.Cred) bool { return c.UID == 0 || c.GID == f.attr.GID }
	if *kill && (!kills || member(w) && !member(*cred)) {
		return
	}
	*cred, *kill = w, kills
}

// killPriv is what the servers will make of the mode: setgid without group
// execution stays for members of the group.
func killPriv(a meta.Attr, cred meta.Cred) uint32 {
	mode := a.Mode &^ meta.ModeSetuid
	if mode&0o010 != 0 || cred.UID != 0 && cred.GID != a.GID {
		mode &^= meta.ModeSetgid
	}
	return mode
}

// dropWaiters removes a cancelled request's waiters.
func (f *file) dropWaiters(r *request) {
	f.waiters = slices.DeleteFunc(f.waiters, func(w *waiter) bool { return w.req == r })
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
	f.waiters = append(f.waiters, &waiter{no: f.taken, req: r, fn: fn})
}

// afterPublish calls fn once all that is buffered or logged for the inode now is
// durable, at once if that is nothing. fn's error tells of data that was lost instead.
func (wb *writeBack) afterPublish(ino meta.Ino, r *request, fn func(error)) {
	if f, ok := wb.files.Get(ino); ok {
		wb.takeWanted(f)
	}
	seq := wb.placeData(ino)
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
	wb.c.log.after(seq, r, step)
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

// flushFile serves Flush. Close publishes nothing: the log and
// the age of the data do, and others who look make them.
func (wb *writeBack) flushFile(r *request, ino meta.Ino) {
	wb.afterAside(ino, r, func() { wb.c.answer(r, &meta.EmptyResult{}, wb.report(ino, nil)) })
}

// syncFile serves Fsync.
func (wb *writeBack) syncFile(r *request, ino meta.Ino) {
	wb.afterAside(ino, r, func() {
		wb.afterPublish(ino, r, func(err error) {
			wb.c.watch.afterAnnounced(func() {
				if !r.done { // else it would tell nobody
					wb.c.answer(r, &meta.EmptyResult{}, wb.reportSync(ino, err))
				}
			})
		})
	})
}

// reportSync is report for who asks that data be durable: he is told, once, also of
// what was lost while the file was closed. That is how Linux keeps such errors, and
// like there it ends when the kernel forgets the file. Who merely closes a file that
// he has read is not told.
func (wb *writeBack) reportSync(ino meta.Ino, err error) error {
	err = wb.report(ino, err)
	if f, ok := wb.files.Get(ino); ok && f.untold != nil {
		if err == nil {
			err = f.untold
		}
		f.untold, wb.c.journal.failures = nil, true
		wb.reap(f)
	}
	return err
}

// report chooses what a Flush, Fsync or O_SYNC write tells: what was lost
// while it waited, or else what was lost before and told to nobody.
func (wb *writeBack) report(ino meta.Ino, err error) error {
	f, ok := wb.files.Get(ino)
	if !ok {
		return err
	}
	if f.lost != nil {
		return f.lost
	}
	if err == nil {
		err = f.failed
	}
	wb.c.journal.failures = wb.c.journal.failures || f.failed != nil
	f.failed = nil
	return err
}

func (wb *writeBack) syncAll(r *request) {
	wb.afterAllAside(r, func() { wb.syncLog(r) })
}

func (wb *writeBack) syncLog(r *request) {
	wb.afterPublishAll(wb.dirtyInos(), r, func(err error) {
		wb.c.log.after(wb.c.log.last, r, func(lost error) {
			if err == nil {
				err = lost
			}
			wb.c.watch.afterAnnounced(func() { wb.c.answer(r, &meta.EmptyResult{}, err) })
		})
	})
}
