package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// The lock of a file that many mounts change comes with the file's write lease and the start of its content
// (meta.HeaderContendedFiles). The program reads and writes locally. The unlock then sends the changes and
// returns the lease, so that the lock's next holder waits only for one commit.

// acceptLease caches what came with a lock, and starts a time slice that lasts until the unlock.
func (fl *fileLocks) acceptLease(o *op, file *meta.MapResult) {
	c, n := fl.c, fl.c.leases.grantedNode(o, file.Attr.Ino)
	o.grants = nil // this lease does not let the client decide the locks
	if n == nil {
		return
	}
	c.cache.cacheAttr(o, n, &file.Attr)
	c.reads.cacheListedMap(o, n, file)
	n.editExtra().locks.broughtLease = true
	c.slicer.noteLock(n.ino)
}

// unlockAtServer serves an unlock that the client may not decide locally. n may be nil.
func (fl *fileLocks) unlockAtServer(r *request, x *meta.SetLock, n *node) {
	c, ino := fl.c, x.Lock.Ino
	ofOwner := func(l meta.FileLock) bool { return l.Flock == x.Lock.Flock && l.Owner == x.Lock.Owner }
	tableIsCurrent := n == nil || n.readExtra().locks.inFlight == 0 && !n.localLocks
	if tableIsCurrent && !slices.Contains(fl.interrupted, fileOwnerOf(&x.Lock)) && !slices.ContainsFunc(fl.table.OwnedOn(ino, 0), ofOwner) {
		c.answer(r, &meta.EmptyResult{}, nil) // as when a file is closed after its unlock
		return
	}
	c.slicer.noteUnlock(ino)
	if n == nil || !n.readExtra().locks.broughtLease || c.ses.phase != phaseReady {
		fl.lockAtServer(r, x)
		return
	}
	n.extra.locks.broughtLease = false
	c.slicer.endSlice(ino)
	c.onRecall(&meta.Recall{ID: ownRecall, Items: []meta.RecallItem{{Ino: ino, Mode: meta.RecallRelease}}})
	c.slicer.afterRecalls(ino, func() {
		if !r.done {
			fl.setLock(r, x)
		}
	})
}
