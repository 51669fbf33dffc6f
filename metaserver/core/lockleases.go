package core

import "agentdrive/metaserver/meta"

// A program that locks a file, such as a counter, usually reads and changes the file next. If many mounts do
// that, the file is contended and has no leases (rule S4). Each call under the lock would then be a round trip,
// for which all the others wait. So the lock of a contended file comes with the file's write lease and the start of
// its content, and the client returns the lease with the lock (meta.HeaderContendedFiles):
//
//  1. The lock is set, but not answered. fetchLease latches the file.
//  2. awaitHolders waits until no other session has a lease. Usually the lock's last holder has
//     released its lease already, and its log is being committed.
//  3. answerWithLease replies with the file's attributes and extent map.

// The start of a file that comes with its lock.
const (
	lockedContentBytes   = 16 << 10
	lockedContentExtents = 16
)

// comesWithLease reports whether a lock that has just been set is worth a write lease. A request that must not
// block gets none, because the lease may have to be recalled from a mount that is down.
func (r *lockRequest) comesWithLease() bool {
	set, ok := r.op.(*meta.SetLock)
	whole := r.lock.Kind == meta.LockExcl && r.lock.Start == 0 && r.lock.End == meta.LockEOF
	return ok && set.Wait && whole && r.stream.contendedFiles && r.se.drive.contention.isContended(r.lock.Ino) && r.mayGetLease()
}

func (r *lockRequest) mayGetLease() bool {
	se, ino := r.se, r.lock.Ino
	return !r.stream.closed && se.mayGetLeases() && se.mayHoldWriteLease(ino) && se.leaseKind(ino) != meta.LeaseWrite
}

func (ls *lockServer) fetchLease(r *lockRequest) {
	r.awaitsLease = true
	ino := r.lock.Ino
	read := &request{stream: r.stream, se: r.se, op: &meta.ReadMap{Ino: ino, Len: lockedContentBytes, Limit: lockedContentExtents}}
	read.onResult = func(o meta.Outcome) { ls.answerWithLease(r, read, o) }
	read.latches = &latchSet{
		owner: r.se, specs: []latchSpec{{latchKey{ino: ino}, latchExclusive}},
		onAcquired: func() { ls.awaitHolders(r, read) },
	}
	r.se.drive.latches.acquire(read.latches)
}

func (ls *lockServer) awaitHolders(r *lockRequest, read *request) {
	if !r.awaitsLease || !r.mayGetLease() {
		ls.answerWithLease(r, read, meta.Outcome{})
		return
	}
	var targets []recallTarget
	for _, l := range r.se.drive.leases.on(r.lock.Ino) {
		holder := l.holder
		switch {
		case holder == r.se:
		case l.logKind == meta.LeaseNone && holder.LastLogSeq < holder.log.received && !r.awaitedLog:
			r.awaitedLog = true // only once, because the holder may keep logging
			holder.afterLogApplied(holder.log.received, func() { ls.ready.push(func() { ls.awaitHolders(r, read) }) })
			return
		default:
			targets = append(targets, recallTarget{holder: holder, ino: r.lock.Ino, mode: meta.RecallRelease})
		}
	}
	if len(targets) > 0 {
		ls.reads.recallAndExecute(read, targets)
	} else {
		ls.reads.execute(read)
	}
}

// answerWithLease answers a lock, with the write lease if o has the file's current map.
func (ls *lockServer) answerWithLease(r *lockRequest, read *request, o meta.Outcome) {
	se, d, ino := r.se, r.se.drive, r.lock.Ino
	g := grantBuilder{se: se, asOf: read.token}
	file, ok := o.Result.(*meta.MapResult)
	if ok && r.awaitsLease && r.mayGetLease() && se.isOnlyUser(ino) && !se.mayHaveChanged(ino, read.token) && !se.isUnleasedOrphan(&file.Attr) {
		g.grant(ino, meta.LeaseWrite)
	}
	read.releaseLatches()
	if len(g.grants) == 0 {
		o = meta.Outcome{Result: &meta.EmptyResult{}}
	} else {
		d.contention.recordWriter(ino, false, se)
		d.leases.inodes[ino].lastFlush = max(d.now, 1) // readers share one Downgrade, which the holder postpones
	}
	ls.answerSetLock(r, o, g.grants)
}

// answerWithoutLeases answers a stream's lock of a file that still waits for the lease. The client needs the
// replies about one file in the order in which the locks were set: a later unlock must not overtake this reply.
func (ls *lockServer) answerWithoutLeases(st *stream, ino meta.Ino) {
	for _, r := range st.setLocks { // at most one matches
		if r.awaitsLease && r.lock.Ino == ino {
			ls.answerSetLock(r, meta.Outcome{Result: &meta.EmptyResult{}}, nil)
		}
	}
}

// answerSetLock ends a lock's wait for the lease, unless it has ended already.
func (ls *lockServer) answerSetLock(r *lockRequest, o meta.Outcome, grants []meta.Grant) {
	if r.awaitsLease && !r.stream.closed {
		delete(r.stream.setLocks, r.id)
		ls.reads.answer(r.request, o, grants)
	}
	r.awaitsLease = false
}
