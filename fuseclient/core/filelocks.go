package core

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// The leader keeps advisory locks in memory only. The client remembers the
// locks that it was granted, and declares them again on a new stream.
//
// The client decides an inode's locks locally while it holds the write lease
// and no other session holds or waits for a lock on it. It knows that if it
// created the inode, or if the reply to a SetLock granted the write lease.
// Before it gives the lease up, it sends the changed locks to the servers.
//
// A deadlock can be detected only where the whole cycle is visible. So the
// blocked processes of this mount wait either all locally or all at the
// servers.

// MountLockOwner owns locks that reserve a file for the whole mount. If such a lock
// is lost with its session, the file takes no other lock until all handles are closed.
const MountLockOwner = meta.MountLockOwner

// fileLocks holds the advisory locks of this mount.
type fileLocks struct {
	c         *Client
	table     *locks.Table // locks granted to this mount, recorded as session 0
	lockWaits lockWaits

	// interrupted has the owners whose locks at the servers may be missing from table. An unlock or a
	// conversion is removed from table before it is sent, but the servers may cancel it instead.
	interrupted []fileOwner
}

// fileOwner is an owner of locks on one file.
type fileOwner struct {
	ino   meta.Ino
	owner locks.Owner
}

func fileOwnerOf(l *meta.FileLock) fileOwner {
	return fileOwner{l.Ino, locks.Owner{Flock: l.Flock, ID: l.Owner}}
}

// nodeLocks is the pending lock state of one inode.
type nodeLocks struct {
	unsyncedOwners []locks.Owner // owners whose locks have changed locally
	inFlight       int           // unanswered SetLocks
	reports        int           // those of them that hand over a local decision
	broughtLease   bool          // the inode's lease came with a lock
	waits          []*lockWait   // requests blocked locally

	conversions []*conversion // unanswered flock requests
}

// lockWait is a request that is blocked locally by another lock of this mount.
type lockWait struct {
	ticket locks.Ticket
	req    *request
	op     *meta.SetLock
}

// lockWaits tracks where blocked fcntl lock requests wait. flock requests are
// not counted, because flock has no deadlock detection.
type lockWaits struct {
	local    []*node // nodes that have, or had, a locally blocked request
	atServer int     // blocking requests sent to the servers
}

// decidesLocally reports whether the client may decide n's locks now.
func (fl *fileLocks) decidesLocally(n *node) bool {
	return n != nil && n.localLocks && n.readExtra().locks.inFlight == 0 && fl.c.leases.usableLease(n) == meta.LeaseWrite
}

// set applies a lock request to the local table.
func (fl *fileLocks) set(l meta.FileLock, wait bool) locks.Result {
	fl.c.journalLocks(l.Ino)
	return fl.table.Set(0, l, wait)
}

// setLock serves SetLock.
func (fl *fileLocks) setLock(r *request, x *meta.SetLock) {
	if f, ok := fl.c.wb.files.Get(x.Lock.Ino); ok && f.mountLockLost && x.Lock.Kind != meta.Unlocked {
		fl.c.answer(r, nil, f.stickyErr)
		return
	}
	n := fl.c.leases.nodeOf(x.Lock.Ino)
	if !fl.decidesLocally(n) || x.Lock.SharesPages() {
		if x.Lock.Kind == meta.Unlocked {
			fl.unlockAtServer(r, x, n)
		} else {
			fl.lockAtServer(r, x)
		}
		return
	}
	fl.c.leases.touchNode(n)
	waitAtServer := x.Wait && !x.Lock.Flock && fl.lockWaits.atServer > 0
	res := fl.set(x.Lock, x.Wait && !waitAtServer)
	if waitAtServer && res.Verdict == locks.Conflict {
		fl.lockAtServer(r, x)
		return
	}
	if res.Verdict == locks.Granted || x.Lock.Flock { // a flock conversion releases the old lock even if it fails
		fl.markUnsynced(n, &x.Lock)
	}
	switch res.Verdict {
	case locks.Granted:
		fl.c.answer(r, &meta.EmptyResult{}, nil)
	case locks.Conflict:
		fl.c.answer(r, nil, errs.E("lock.set", errs.WouldBlock, "", nil))
	case locks.Deadlock:
		fl.c.answer(r, nil, errs.E("lock.set", errs.Deadlock, "", nil))
	case locks.Queued:
		w := &lockWait{res.Ticket, r, x}
		r.lock = w
		nl := &n.editExtra().locks
		nl.waits = append(nl.waits, w)
		fl.noteLocalWait(n)
	}
	fl.wakeLocks(n, res.Woken)
}

// noteLocalWait records that n has a locally blocked request.
func (fl *fileLocks) noteLocalWait(n *node) {
	w := &fl.lockWaits
	w.local = slices.DeleteFunc(w.local, func(m *node) bool { return m == n || len(m.readExtra().locks.waits) == 0 })
	w.local = append(w.local, n)
}

// moveWaitsToServer hands over the locks of every inode that has a locally
// blocked request.
func (fl *fileLocks) moveWaitsToServer() {
	nodes := fl.lockWaits.local
	fl.lockWaits.local = nil
	for _, n := range nodes {
		if len(n.readExtra().locks.waits) > 0 {
			fl.handOverLocks(n)
		}
	}
}

// markUnsynced records that the servers' copy of an owner's locks is out of
// date.
func (fl *fileLocks) markUnsynced(n *node, l *meta.FileLock) {
	o := locks.Owner{Flock: l.Flock, ID: l.Owner}
	if !slices.Contains(n.readExtra().locks.unsyncedOwners, o) {
		nl := &n.editExtra().locks
		nl.unsyncedOwners = append(nl.unsyncedOwners, o)
	}
}

// wakeLocks answers the blocked requests that have been granted.
func (fl *fileLocks) wakeLocks(n *node, woken []locks.Ticket) {
	for _, k := range woken {
		i := slices.IndexFunc(n.readExtra().locks.waits, func(w *lockWait) bool { return w.ticket == k })
		if i < 0 {
			continue
		}
		w := n.readExtra().locks.waits[i]
		nl := &n.editExtra().locks
		nl.waits = slices.Delete(nl.waits, i, i+1)
		fl.markUnsynced(n, &w.op.Lock)
		w.req.lock = nil
		fl.c.answer(w.req, &meta.EmptyResult{}, nil)
	}
}

// getLock serves GetLock.
func (fl *fileLocks) getLock(r *request, x *meta.GetLock) {
	n := fl.c.leases.nodeOf(x.Lock.Ino)
	if !fl.decidesLocally(n) || x.Lock.SharesPages() {
		fl.handOverLocks(n)
		fl.c.callServer(r, x)
		return
	}
	l, found := fl.table.Get(0, x.Lock)
	if !found {
		l = meta.FileLock{Ino: x.Lock.Ino, Flock: x.Lock.Flock, Kind: meta.Unlocked, End: meta.LockEOF}
	}
	fl.c.answer(r, &meta.LockResult{Lock: l}, nil)
}

// lockAtServer sends a SetLock, after any local lock state that the servers
// need to decide it.
func (fl *fileLocks) lockAtServer(r *request, x *meta.SetLock) {
	n := fl.c.leases.ensureNode(x.Lock.Ino)
	fl.handOverLocks(n)
	if x.Wait && !x.Lock.Flock {
		fl.lockWaits.atServer++ // first, so that the requests moved next also wait at the servers
		fl.moveWaitsToServer()
	}
	o := &op{body: x, awaited: true, afterSeq: min(n.lastSeq, fl.c.log.sent)}
	o.onWithdrawn = fl.beginConversion(n, o)
	o.done = func(res meta.Result, err error) {
		if file, ok := res.(*meta.MapResult); ok {
			fl.acceptLease(o, file)
		}
		fl.onLockReply(o, r.done, err)
		fl.c.answer(r, &meta.EmptyResult{}, err)
	}
	r.op = o
	fl.submitLock(n, o)
}

// submitLock sends a SetLock and counts it until it is answered.
func (fl *fileLocks) submitLock(n *node, o *op) {
	n.editExtra().locks.inFlight++
	x, withdrawn := o.body.(*meta.SetLock), o.onWithdrawn
	finish := func() {
		n.editExtra().locks.inFlight--
		if x.Wait && !x.Lock.Flock {
			fl.lockWaits.atServer--
		}
		fl.c.leases.removeIfUnused(n)
		fl.c.pins.unpinIfUnused(n.ino) // the kernel may have forgotten it meanwhile
	}
	done := o.done
	o.done = func(res meta.Result, err error) {
		finish()
		done(res, err)
	}
	o.onWithdrawn = func() {
		if withdrawn != nil {
			withdrawn()
		}
		finish()
	}
	fl.c.ops.submit(o)
}

// onLockReply handles the outcome of a SetLock. A lock that was granted after
// its request was abandoned is released again.
func (fl *fileLocks) onLockReply(o *op, abandoned bool, err error) {
	x := o.body.(*meta.SetLock)
	fl.endConversion(o)
	owner := fileOwnerOf(&x.Lock)
	if errs.Is(err, errs.Interrupted) && !slices.Contains(fl.interrupted, owner) {
		fl.interrupted = append(fl.interrupted, owner)
	}
	if err != nil {
		return
	}
	if x.Lock.Start == 0 && x.Lock.End == meta.LockEOF { // this has replaced all of the owner's locks
		fl.interrupted = slices.DeleteFunc(fl.interrupted, func(f fileOwner) bool { return f == owner })
	}
	if !fl.supersededByConversion(o) {
		fl.set(x.Lock, false)
	}
	n := fl.c.leases.grantedNode(o, x.Lock.Ino)
	if n != nil && n.readExtra().locks.inFlight == 0 && fl.c.leases.usableLease(n) == meta.LeaseWrite &&
		slices.Contains(o.grants, meta.Grant{Ino: n.ino, Kind: meta.LeaseWrite}) {
		n.localLocks = true
	}
	if abandoned && x.Lock.Kind != meta.Unlocked {
		unlock := x.Lock
		unlock.Kind = meta.Unlocked
		fl.sendLock(fl.c.leases.ensureNode(unlock.Ino), unlock, nil)
	}
}

// sendLock sends a locally decided lock to the servers.
func (fl *fileLocks) sendLock(n *node, l meta.FileLock, fn func()) {
	u := &op{body: &meta.SetLock{Lock: l}, handsOver: fn != nil, onWithdrawn: fn}
	u.done = func(_ meta.Result, err error) {
		if fn == nil {
			fl.onLockReply(u, false, err)
		} else {
			fn()
		}
	}
	fl.submitLock(n, u)
}

// handOverLocks stops deciding an inode's locks locally. It sends the changed
// locks to the servers and moves the blocked requests there, ahead of any later
// SetLock. It returns the number of replies to expect.
func (fl *fileLocks) handOverLocks(n *node) (sent int) { return fl.handOverLocksThen(n, func() {}) }

// handOverLocksThen is like handOverLocks and calls fn for each reply.
func (fl *fileLocks) handOverLocksThen(n *node, fn func()) (sent int) {
	if n == nil || !n.localLocks {
		return 0
	}
	unsynced, waits := n.endLocalLocks()
	report := func(l meta.FileLock) {
		sent++
		n.editExtra().locks.reports++
		fl.sendLock(n, l, func() {
			n.editExtra().locks.reports--
			fn()
		})
	}
	for _, o := range unsynced { // unlock all first: one owner may now hold another's range
		report(meta.FileLock{Ino: n.ino, Flock: o.Flock, Owner: o.ID, End: meta.LockEOF})
	}
	for _, l := range fl.table.OwnedOn(n.ino, 0) {
		if slices.Contains(unsynced, locks.Owner{Flock: l.Flock, ID: l.Owner}) && !isTransactionLock(l) {
			report(l)
		}
	}
	for _, w := range waits {
		fl.table.Cancel(w.ticket)
		w.req.lock = nil
		if !w.req.done {
			fl.lockAtServer(w.req, w.op)
		}
	}
	return sent
}

// endLocalLocks clears localLocks, and returns the owners and blocked requests
// that must be handed over.
func (n *node) endLocalLocks() (unsynced []locks.Owner, waits []*lockWait) {
	n.localLocks = false
	if n.extra != nil {
		l := &n.extra.locks
		unsynced, waits = l.unsyncedOwners, l.waits
		l.unsyncedOwners, l.waits = nil, nil
	}
	return unsynced, waits
}

// cancelLock cancels a lock request. It returns true if the request is blocked
// at the servers, which will then answer it.
func (fl *fileLocks) cancelLock(r *request) bool {
	if w := r.lock; w != nil {
		fl.table.Cancel(w.ticket)
		r.lock = nil
		if n := fl.c.leases.nodeOf(w.op.Lock.Ino); n != nil {
			nl := &n.editExtra().locks
			nl.waits = slices.DeleteFunc(nl.waits, func(x *lockWait) bool { return x == w })
		}
		return false
	}
	o := r.op
	if o == nil || o.id == 0 {
		return false
	}
	if _, ok := o.body.(*meta.SetLock); !ok {
		return false
	}
	o.canceled = true
	if fl.c.ses.phase != phaseReady {
		return false // see ops.resend
	}
	r.canceled = true
	fl.c.send(&meta.CancelOp{ID: o.id})
	return true
}

// reclaimLocks declares the locks held.
func (fl *fileLocks) reclaimLocks(frame *meta.Reclaim) *meta.Reclaim {
	fl.repeatConversions()
	for _, l := range slices.DeleteFunc(fl.table.Owned(0), isTransactionLock) {
		if len(frame.Locks) >= pinsPerReclaim {
			fl.c.send(frame)
			frame = &meta.Reclaim{}
		}
		frame.Locks = append(frame.Locks, l)
	}
	return frame
}

// onSessionLost drops the locks of an ended session. Open files that had a lock
// get a sticky error, and blocked requests are repeated in the next session.
func (fl *fileLocks) onSessionLost(err *errs.Error) {
	for _, l := range fl.table.Owned(0) {
		fl.c.journalLocks(l.Ino)
		if f, ok := fl.c.wb.files.Get(l.Ino); ok && f.handles > 0 && !l.MarksBusy() {
			f.stickyErr = err
			f.mountLockLost = f.mountLockLost || l.Owner == MountLockOwner
		}
	}
	fl.dropHandOvers()
	var waits []*lockWait
	fl.c.leases.table.Scan(func(_ meta.Ino, n *node) bool {
		_, blocked := n.endLocalLocks()
		waits = append(waits, blocked...)
		for _, v := range n.readExtra().locks.conversions {
			v.previous = nil
		}
		return true
	})
	fl.table = locks.New()
	fl.interrupted = nil
	for _, w := range waits {
		w.req.lock = nil
		if !w.req.done {
			fl.lockAtServer(w.req, w.op)
		}
	}
}

// dropHandOvers ends the unanswered reports of an ended session's locks. The next session would take those locks, and nobody would release them.
func (fl *fileLocks) dropHandOvers() {
	oq := &fl.c.ops
	unanswered := slices.Concat(oq.inFlight.Values(), oq.queuedReads)
	for _, d := range oq.delayed {
		unanswered = append(unanswered, d.op)
	}
	for _, o := range unanswered {
		if o.handsOver && !o.dropped {
			oq.inFlight.Delete(o.id)
			oq.withdraw(o)
		}
	}
}
