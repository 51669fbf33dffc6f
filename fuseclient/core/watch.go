package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// OpenWriteOnly is OpenFile for a handle that cannot read.
type OpenWriteOnly struct{ Ino meta.Ino }

// Resize gives the kernel the new size of an open file, for system calls that
// use the cached size without revalidating it. Attr may be older than an
// earlier Answer. Answer: Resized.
type Resize struct {
	Token uint64
	Attr  meta.Attr
}

// Resized answers Resize.
type Resized struct {
	Token uint64
	Ino   meta.Ino
}

// Moved reports that another mount renamed a directory that the kernel has
// cached, so the kernel's paths for it and everything below it are stale. Dir 0
// means that any directory may have moved.
type Moved struct{ Dir meta.Ino }

func (OpenWriteOnly) event() {}
func (Resized) event()       {}
func (Resize) effect()       {}
func (Moved) effect()        {}

// watcher has the servers report the sizes of files that are open for reading without
// a lease, and makes fsync wait until the other mounts have the sizes that this one set.
type watcher struct {
	c *Client

	enabled bool // the servers understand meta.Watch

	announcing []uint64 // this client's size changes that other kernels may lack, ascending
	waits      []announceWaiter
	sharedAt   Time // of the last sign that another mount may watch a file that is in use here
}

// announceWaiter waits for the announcements up to id.
type announceWaiter struct {
	id uint64
	fn func()
}

// enable follows the cluster version.
func (w *watcher) enable(on bool) {
	was := w.enabled
	w.enabled = on
	if on && !was && w.c.ses.phase == phaseReady {
		w.streamUp()
	}
}

// streamUp declares all watches on a new stream.
func (w *watcher) streamUp() {
	if !w.enabled {
		return
	}
	var inos []meta.Ino
	w.c.wb.files.Scan(func(ino meta.Ino, f *file) bool {
		if f.watched = w.needed(f); f.watched {
			inos = append(inos, ino)
		}
		return true
	})
	w.c.send(&meta.Watch{})
	for part := range slices.Chunk(inos, pinsPerReclaim) {
		w.c.send(&meta.Watch{Files: part})
	}
	if w.mayHaveMissedMoves() {
		w.c.emit(Moved{})
	}
}

// mayHaveMissedMoves reports whether another session may have renamed a directory that the kernel
// knows, while there was no stream. Such a rename first recalls the directory's lease.
func (w *watcher) mayHaveMissedMoves() (missed bool) {
	w.c.pins.table.Scan(func(ino meta.Ino, p pin) bool {
		if p.kernel > 0 && !p.isFile {
			n := w.c.leases.nodeOf(ino)
			missed = n == nil || n.lease == meta.LeaseNone || n.dir != nil && w.c.inval.hasInheritedEntries(n.dir)
		}
		return !missed
	})
	return missed
}

// streamDown ends the waits: their announcements ended with the stream.
func (w *watcher) streamDown() {
	w.announcing, w.sharedAt = nil, w.c.now
	w.wake()
}

func (w *watcher) needed(f *file) bool {
	if f.handles == 0 || f.writeOnly {
		return false
	}
	n := w.c.leases.nodeOf(f.ino)
	return f.watched || n == nil || n.lease == meta.LeaseNone
}

// update begins or ends the watch of a file. It lasts from the first moment without a
// lease until the last close.
func (w *watcher) update(f *file) {
	if !w.enabled || w.c.ses.phase != phaseReady || w.needed(f) == f.watched {
		return
	}
	f.watched = !f.watched
	w.c.send(&meta.Watch{Files: []meta.Ino{f.ino}, Off: !f.watched})
}

// onLeaseEnd is called before the servers learn that a lease is given up, so
// that no change falls between the lease and the watch.
func (w *watcher) onLeaseEnd(ino meta.Ino) {
	if f, ok := w.c.wb.files.Get(ino); ok {
		w.update(f)
		w.sharedAt = w.c.now
	}
}

// onRecall is called for each recalled inode. Another mount cannot open a file without that.
func (w *watcher) onRecall(ino meta.Ino) {
	if _, ok := w.c.wb.files.Get(ino); ok {
		w.sharedAt = w.c.now
	}
}

// noteResize is called for a record that changes the file's size.
func (f *file) noteResize(r *record, seq uint64) {
	f.resizeSeq = seq
	done := r.done
	r.done = func(err error) {
		if err == nil {
			f.resizedAt = r.appendedAt
		}
		if done != nil {
			done(err)
		}
	}
}

// mayAnnounce reports whether the servers may announce a size of the file that they do not have
// yet. They will not if they did not for an earlier one, and no other mount has come since.
func (w *watcher) mayAnnounce(f *file) bool {
	n := w.c.leases.nodeOf(f.ino)
	unwatched := n != nil && n.private || f.resizedAt > w.sharedAt+logDelay
	return f.resizeSeq > w.c.log.acked && !unwatched
}

func (w *watcher) onSizeChanged(f *meta.SizeChanged) {
	w.c.emit(Resize{f.ID, w.c.wb.withLocalWrites(w.c.preferCachedAttr(f.Attr))})
}

func (w *watcher) onResized(ev Resized) {
	if w.c.ses.phase == phaseReady {
		w.c.send(&meta.SizeSeen{ID: ev.Token, Ino: ev.Ino})
	}
}

func (w *watcher) onAnnouncing(f *meta.Announcing) {
	if !f.Done {
		w.announcing, w.sharedAt = append(w.announcing, f.ID), w.c.now
		return
	}
	if i, ok := slices.BinarySearch(w.announcing, f.ID); ok {
		w.announcing = slices.Delete(w.announcing, i, i+1)
	}
	w.wake()
}

// afterAnnounced calls fn when other mounts have the sizes that the servers
// have acknowledged so far, or at once if no mount watches them.
func (w *watcher) afterAnnounced(fn func()) {
	if len(w.announcing) == 0 {
		fn()
		return
	}
	w.waits = append(w.waits, announceWaiter{w.announcing[len(w.announcing)-1], fn})
}

func (w *watcher) wake() {
	for len(w.waits) > 0 && (len(w.announcing) == 0 || w.announcing[0] > w.waits[0].id) {
		shift(&w.waits).fn()
	}
}
