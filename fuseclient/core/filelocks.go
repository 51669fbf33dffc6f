package core

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// Advisory locks are the servers' memory. The client remembers what it was
// granted, to declare it on a new stream. While it holds Write on an inode and
// the servers have said that nobody else has to do with its locks (a grant of
// Write in the reply to a SetLock; who makes an inode is its first holder), it
// decides them itself; before it gives that up it tells the servers what has
// become of them.
//
// A circle of waiting processes is found by whoever sees all of it: so processes
// of this mount wait either here or at the servers, never at both.

// MountLockOwner owns locks that reserve a file for the whole mount. If such a lock
// is lost with its session, the file takes no other lock until all handles are closed.
const MountLockOwner = ^uint64(0)

// fileLocks holds the advisory locks of this mount.
type fileLocks struct {
	c         *Client
	table     *locks.Table // granted to this mount, as session 0
	lockWaits lockWaits
}

// nodeLocks is what goes on with the locks of one inode.
type nodeLocks struct {
	stale  []locks.Owner // whose locks the servers do not know as they are
	flight int           // SetLocks without an answer
	waits  []*lockWait   // blocked here

	conversions []*conversion // those of flocks without an answer
}

// lockWait is a request that is blocked by a lock of this mount.
type lockWait struct {
	ticket locks.Ticket
	req    *request
	op     *meta.SetLock
}

// lockWaits are the requests for locks of processes (not of flock, which may wait
// in a circle) that are blocked.
type lockWaits struct {
	here []*node // on which one is blocked here, or was
	away int     // sent to the servers
}

// decides reports whether locks of n are decided here now.
func (fl *fileLocks) decides(n *node) bool {
	return n != nil && n.ownLocks && n.peek().locks.flight == 0 && fl.c.leases.leaseNow(n) == meta.LeaseWrite
}

// set changes the table.
func (fl *fileLocks) set(l meta.FileLock, wait bool) locks.Result {
	fl.c.journalLocks(l.Ino)
	return fl.table.Set(0, l, wait)
}

// setLock serves SetLock.
func (fl *fileLocks) setLock(r *request, x *meta.SetLock) {
	if f, ok := fl.c.wb.files.Get(x.Lock.Ino); ok && f.guardLost && x.Lock.Kind != meta.Unlocked {
		fl.c.answer(r, nil, f.lost)
		return
	}
	n := fl.c.leases.nodeOf(x.Lock.Ino)
	if !fl.decides(n) {
		fl.lockAtServer(r, x)
		return
	}
	fl.c.leases.touchNode(n)
	away := x.Wait && !x.Lock.Flock && fl.lockWaits.away > 0
	res := fl.set(x.Lock, x.Wait && !away)
	if away && res.Verdict == locks.Conflict {
		fl.lockAtServer(r, x)
		return
	}
	if res.Verdict == locks.Granted || x.Lock.Flock { // a flock is given up before another waits
		fl.staleLocks(n, &x.Lock)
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
		nl := &n.edit().locks
		nl.waits = append(nl.waits, w)
		fl.waitsHere(n)
	}
	fl.wakeLocks(n, res.Woken)
}

// waitsHere notes that a request is blocked by a lock that is decided here.
func (fl *fileLocks) waitsHere(n *node) {
	w := &fl.lockWaits
	w.here = slices.DeleteFunc(w.here, func(m *node) bool { return m == n || len(m.peek().locks.waits) == 0 })
	w.here = append(w.here, n)
}

// waitsAway gives the decision about all locks up for which somebody waits here.
func (fl *fileLocks) waitsAway() {
	here := fl.lockWaits.here
	fl.lockWaits.here = nil
	for _, n := range here {
		if len(n.peek().locks.waits) > 0 {
			fl.tellLocks(n)
		}
	}
}

// staleLocks notes that the servers do not know the locks of an owner any more.
func (fl *fileLocks) staleLocks(n *node, l *meta.FileLock) {
	o := locks.Owner{Flock: l.Flock, ID: l.Owner}
	if !slices.Contains(n.peek().locks.stale, o) {
		nl := &n.edit().locks
		nl.stale = append(nl.stale, o)
	}
}

// wakeLocks answers requests whose locks came.
func (fl *fileLocks) wakeLocks(n *node, woken []locks.Ticket) {
	for _, k := range woken {
		i := slices.IndexFunc(n.peek().locks.waits, func(w *lockWait) bool { return w.ticket == k })
		if i < 0 {
			continue
		}
		w := n.peek().locks.waits[i]
		nl := &n.edit().locks
		nl.waits = slices.Delete(nl.waits, i, i+1)
		fl.staleLocks(n, &w.op.Lock)
		w.req.lock = nil
		fl.c.answer(w.req, &meta.EmptyResult{}, nil)
	}
}

// getLock serves GetLock.
func (fl *fileLocks) getLock(r *request, x *meta.GetLock) {
	n := fl.c.leases.nodeOf(x.Lock.Ino)
	if !fl.decides(n) {
		fl.tellLocks(n)
		fl.c.call(r, x)
		return
	}
	l, found := fl.table.Get(0, x.Lock)
	if !found {
		l = meta.FileLock{Ino: x.Lock.Ino, Flock: x.Lock.Flock, Kind: meta.Unlocked, End: meta.LockEOF}
	}
	fl.c.answer(r, &meta.LockResult{Lock: l}, nil)
}

// lockAtServer sends a SetLock, behind what the servers must know before.
func (fl *fileLocks) lockAtServer(r *request, x *meta.SetLock) {
	n := fl.c.leases.node(x.Lock.Ino)
	fl.tellLocks(n)
	if x.Wait && !x.Lock.Flock {
		fl.lockWaits.away++ // first: those told of now go there, too
		fl.waitsAway()
	}
	o := &op{body: x, forReq: true}
	o.withdrawn = fl.convertLock(n, o)
	o.done = func(_ meta.Result, err error) {
		fl.lockDone(o, r.done, err)
		fl.c.answer(r, &meta.EmptyResult{}, err)
	}
	r.op = o
	fl.submitLock(n, o)
}

// submitLock sends a SetLock and counts it until its answer.
func (fl *fileLocks) submitLock(n *node, o *op) {
	n.edit().locks.flight++
	x, withdrawn := o.body.(*meta.SetLock), o.withdrawn
	over := func() {
		n.edit().locks.flight--
		if x.Wait && !x.Lock.Flock {
			fl.lockWaits.away--
		}
		fl.c.leases.tidy(n)
		fl.c.pins.settlePin(n.ino) // the kernel may have forgotten it meanwhile
	}
	done := o.done
	o.done = func(res meta.Result, err error) {
		over()
		done(res, err)
	}
	o.withdrawn = func() {
		if withdrawn != nil {
			withdrawn()
		}
		over()
	}
	fl.c.ops.submit(o)
}

// lockDone takes the outcome of a SetLock. A lock that came when nobody waited
// for it any longer is given back.
func (fl *fileLocks) lockDone(o *op, abandoned bool, err error) {
	x := o.body.(*meta.SetLock)
	fl.converted(o)
	if err != nil {
		return
	}
	if !fl.converting(o) {
		fl.set(x.Lock, false)
	}
	n := fl.c.leases.grantOf(o, x.Lock.Ino)
	if n != nil && n.peek().locks.flight == 0 && fl.c.leases.leaseNow(n) == meta.LeaseWrite &&
		slices.Contains(o.grants, meta.Grant{Ino: n.ino, Kind: meta.LeaseWrite}) {
		n.ownLocks = true
	}
	if abandoned && x.Lock.Kind != meta.Unlocked {
		back := x.Lock
		back.Kind = meta.Unlocked
		fl.tellLock(fl.c.leases.node(back.Ino), back, nil)
	}
}

// tellLock tells the servers of a lock that this mount has decided on.
func (fl *fileLocks) tellLock(n *node, l meta.FileLock, fn func()) {
	u := &op{body: &meta.SetLock{Lock: l}}
	u.done = func(_ meta.Result, err error) {
		if fn == nil {
			fl.lockDone(u, false, err)
		} else {
			fn()
		}
	}
	fl.submitLock(n, u)
}

// tellLocks gives the decision about the locks of an inode up: the servers are
// told what became of them, and requests blocked here wait there. What is sent
// on the stream from now on comes behind. It returns the number of answers to
// come.
func (fl *fileLocks) tellLocks(n *node) (told int) { return fl.tellLocksThen(n, func() {}) }

// tellLocksThen is tellLocks; fn is called with each answer.
func (fl *fileLocks) tellLocksThen(n *node, fn func()) (told int) {
	if n == nil || !n.ownLocks {
		return 0
	}
	stale, waits := n.disownLocks()
	for _, o := range stale { // all of them first: one may hold now what another held
		fl.tellLock(n, meta.FileLock{Ino: n.ino, Flock: o.Flock, Owner: o.ID, End: meta.LockEOF}, fn)
		told++
	}
	for _, l := range fl.table.OwnedOn(n.ino, 0) {
		if slices.Contains(stale, locks.Owner{Flock: l.Flock, ID: l.Owner}) {
			fl.tellLock(n, l, fn)
			told++
		}
	}
	for _, w := range waits {
		fl.table.Cancel(w.ticket)
		w.req.lock = nil
		if !w.req.done {
			fl.lockAtServer(w.req, w.op)
		}
	}
	return told
}

// disownLocks ends the deciding of locks here, and returns what that leaves to do.
func (n *node) disownLocks() (stale []locks.Owner, waits []*lockWait) {
	n.ownLocks = false
	if n.rare != nil {
		l := &n.rare.locks
		stale, waits = l.stale, l.waits
		l.stale, l.waits = nil, nil
	}
	return stale, waits
}

// cancelLock takes a request for a lock back, and reports whether its answer
// will come: blocked at the servers, from there.
func (fl *fileLocks) cancelLock(r *request) bool {
	if w := r.lock; w != nil {
		fl.table.Cancel(w.ticket)
		r.lock = nil
		if n := fl.c.leases.nodeOf(w.op.Lock.Ino); n != nil {
			nl := &n.edit().locks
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
		return false // told when the operation is sent again
	}
	r.canceled = true
	fl.c.send(&meta.CancelOp{ID: o.id})
	return true
}

// reclaimLocks declares the locks held.
func (fl *fileLocks) reclaimLocks(frame *meta.Reclaim) *meta.Reclaim {
	for _, l := range fl.table.Owned(0) {
		if len(frame.Locks) >= pinsPerReclaim {
			fl.c.send(frame)
			frame = &meta.Reclaim{}
		}
		frame.Locks = append(frame.Locks, l)
	}
	return frame
}

// loseLocks forgets the locks of an ended session. Who relied on one is told by
// the file; who waits for one asks the next session.
func (fl *fileLocks) loseLocks(err *errs.Error) {
	for _, l := range fl.table.Owned(0) {
		fl.c.journalLocks(l.Ino)
		if f, ok := fl.c.wb.files.Get(l.Ino); ok && f.handles > 0 && l.Start != meta.ExecLockByte {
			f.lost = err
			f.guardLost = f.guardLost || l.Owner == MountLockOwner
		}
	}
	var waits []*lockWait
	fl.c.leases.table.Scan(func(_ meta.Ino, n *node) bool {
		_, blocked := n.disownLocks()
		waits = append(waits, blocked...)
		for _, v := range n.peek().locks.conversions {
			v.had = nil
		}
		return true
	})
	fl.table = locks.New()
	for _, w := range waits {
		w.req.lock = nil
		if !w.req.done {
			fl.lockAtServer(w.req, w.op)
		}
	}
}
