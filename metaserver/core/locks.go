package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// File locks (flock and fcntl) exist only in the leader's memory, like leases. Sessions
// reclaim them from a new leader and lose them when they end. They take no latches.
//
// The holder of a write lease may be allowed to manage the inode's locks locally
// (lease.managesLocks). It reports them before it acknowledges a recall, so a lock request
// from another session first downgrades that lease.

// lockRequest is a SetLock or GetLock in progress.
type lockRequest struct {
	*request
	lock meta.FileLock

	checked bool  // it waits only for earlier requests
	refusal error // from the subtree check

	recalled     bool         // a GetLock has had the holder report its locks
	awaitsHolder bool         // a SetLock is counted in fileLocks.awaitingHolder
	follower     *lockRequest // the owner's next flock request, which waits until this request stops awaiting the holder
	ticket       locks.Ticket // of a SetLock that is queued in the table, or 0
	cancelled    bool
	noGrant      bool // the reply must not grant a lease
	awaitsLease  bool // the lock is set, and the reply waits for the file's lease
	awaitedLog   bool // it has waited for the log of the lease's last holder
}

// fileLocks are the locks of one drive.
type fileLocks struct {
	table  *locks.Table
	queued map[locks.Ticket]*lockRequest

	// awaitingHolder counts the SetLock requests that wait for a recall, by inode. No session
	// may take over the locks of such an inode, or these requests could starve.
	awaitingHolder map[meta.Ino]int
}

func newFileLocks() fileLocks {
	return fileLocks{table: locks.New(), queued: map[locks.Ticket]*lockRequest{}, awaitingHolder: map[meta.Ino]int{}}
}

func (f *fileLocks) beginHolderWait(r *lockRequest) {
	if !r.awaitsHolder {
		r.awaitsHolder = true
		f.awaitingHolder[r.lock.Ino]++
	}
}

func (f *fileLocks) endHolderWait(r *lockRequest) {
	if !r.awaitsHolder {
		return
	}
	r.awaitsHolder = false
	f.awaitingHolder[r.lock.Ino]--
	if f.awaitingHolder[r.lock.Ino] == 0 {
		delete(f.awaitingHolder, r.lock.Ino)
	}
}

// dequeue removes a request from the table's queue, and reports whether it was in it.
func (f *fileLocks) dequeue(r *lockRequest) bool {
	if r.ticket == 0 || !f.table.Cancel(r.ticket) {
		return false
	}
	delete(f.queued, r.ticket)
	return true
}

// dropRequests forgets the blocked requests of a closed stream. The client repeats them.
func (f *fileLocks) dropRequests(st *stream) {
	for _, r := range st.setLocks { // the order does not matter: this wakes no other request
		f.endHolderWait(r)
		f.dequeue(r)
	}
	st.setLocks, st.lockOrder = nil, nil
}

// lockServer answers SetLock and GetLock requests.
type lockServer struct {
	*env
	confirmer *confirmer
	recalls   *recaller
	reads     *reader
}

// prepare returns the function that starts a lock request once leadership is confirmed. A
// SetLock can be cancelled from now on.
func (ls *lockServer) prepare(req *request) (start func()) {
	r := &lockRequest{request: req}
	switch op := req.op.(type) {
	case *meta.GetLock:
		r.lock = op.Lock
	case *meta.SetLock:
		r.lock = op.Lock
		if r.stream.setLocks == nil {
			r.stream.setLocks = map[meta.OpID]*lockRequest{}
		}
		r.stream.setLocks[r.id] = r
	}
	req.onResult = func(o meta.Outcome) { ls.finishSubtreeCheck(r, o) }
	return func() {
		if r.stream.lockOrder == nil {
			r.stream.lockOrder = map[meta.Ino][]*lockRequest{}
		}
		r.stream.lockOrder[r.lock.Ino] = append(r.stream.lockOrder[r.lock.Ino], r)
		ls.check(r)
	}
}

// check waits until the inode's locks are known, and whether the inode is in the session's subtree.
func (ls *lockServer) check(r *lockRequest) {
	retry := func() { ls.check(r) }
	switch d := r.se.drive; {
	case r.stream.closed:
	case d.reclaims.awaitsLocks() && d.reclaims.delaysLock(r.lock.Ino, retry):
	case !r.needsSubtreeCheck() && !r.lock.SharesPages():
		ls.startInOrder(r)
	case r.awaitsOwnLog(): // which may create the inode
		r.se.afterLogApplied(r.afterSeq, retry)
	default:
		ls.reads.execute(r.request) // the only time that a lock request reads the state
	}
}

func (ls *lockServer) finishSubtreeCheck(r *lockRequest, o meta.Outcome) {
	switch {
	case o.Err == nil:
	case r.op.Kind() == meta.KindSetLock && r.lock.Kind == meta.Unlocked:
		r.noGrant = true // a session may unlock a file that has left its subtree
	default:
		r.refusal = o.Err
	}
	ls.startInOrder(r)
}

// startInOrder starts a checked request after the stream's earlier requests for its inode. Checks end in any
// order, but a holder reports its locks as an unlock followed by the locks, without waiting for replies.
func (ls *lockServer) startInOrder(r *lockRequest) {
	r.checked = true
	order, ino := r.stream.lockOrder, r.lock.Ino
	for len(order[ino]) > 0 && order[ino][0].checked {
		first := order[ino][0]
		if order[ino] = order[ino][1:]; len(order[ino]) == 0 {
			delete(order, ino)
		}
		ls.startLock(first)
	}
}

// startLock begins or restarts a checked request.
func (ls *lockServer) startLock(r *lockRequest) {
	set, isSet := r.op.(*meta.SetLock)
	switch {
	case r.stream.closed:
	case isSet && r.stream.setLocks[r.id] != r: // it was answered when it was cancelled
	case r.refusal != nil:
		ls.answer(r, r.refusal)
	case isSet:
		ls.setLock(r, set.Wait)
	default:
		ls.getLock(r)
	}
}

func (ls *lockServer) getLock(r *lockRequest) {
	if !r.recalled && ls.recallLocks(r) {
		r.recalled = true
		return
	}
	conflict, found := r.se.drive.locks.table.Get(r.se.ID, r.lock)
	if !found {
		conflict = meta.FileLock{Ino: r.lock.Ino, Flock: r.lock.Flock, Kind: meta.Unlocked, End: meta.LockEOF}
	}
	ls.reads.answer(r.request, meta.Outcome{Result: &meta.LockResult{Lock: conflict}}, nil)
}

func (ls *lockServer) setLock(r *lockRequest, wait bool) {
	if r.cancelled {
		ls.answer(r, lockError(errs.Interrupted))
		return
	}
	ls.answerWithoutLeases(r.stream, r.lock.Ino)
	f := &r.se.drive.locks
	// An unlock needs no recall, because it concerns only the session's own locks.
	if r.lock.Kind != meta.Unlocked && (r.followEarlierFlock() || ls.recallLocks(r)) {
		f.beginHolderWait(r)
		return
	}
	f.endHolderWait(r)
	defer ls.startFollower(r)
	res := f.table.Set(r.se.ID, r.lock, wait)
	if l := r.se.lease(r.lock.Ino); res.Verdict == locks.Conflict && l != nil && l.grantsLocks && f.table.RestoreBeside(r.se.ID, r.lock) {
		res.Verdict = locks.Granted
	}
	switch res.Verdict {
	case locks.Granted:
		ls.answer(r, nil)
	case locks.Conflict:
		ls.answer(r, lockError(errs.WouldBlock))
	case locks.Deadlock:
		ls.answer(r, lockError(errs.Deadlock))
	case locks.Queued:
		r.ticket = res.Ticket
		f.queued[res.Ticket] = r
		ls.stats.LockWaits++
	}
	if r.lock.Kind != meta.Unlocked {
		ls.askForDatabaseLease(r)
	}
	ls.answerWoken(f, res.Woken)
	if r.se.holdsTooManyLocks() {
		ls.recalls.sessions.evict(r.se, "it holds too many file locks")
	}
}

// followEarlierFlock reports whether an earlier flock request of the same owner waits for a recall, and if so
// puts r behind that request. Otherwise a shared lock could overtake a request for an exclusive lock, which
// would then release the shared lock without the client's knowledge.
func (r *lockRequest) followEarlierFlock() bool {
	if !r.lock.Flock || r.se.drive.locks.awaitingHolder[r.lock.Ino] == 0 {
		return false
	}
	var latest *lockRequest
	for _, other := range r.stream.setLocks {
		sameOwner := other.lock.Flock && other.lock.Ino == r.lock.Ino && other.lock.Owner == r.lock.Owner
		if sameOwner && other.awaitsHolder && other.id < r.id && (latest == nil || other.id > latest.id) {
			latest = other
		}
	}
	if latest != nil {
		latest.follower = r
	}
	return latest != nil
}

// startFollower restarts the request that has waited behind r, if there is one.
func (ls *lockServer) startFollower(r *lockRequest) {
	if next := r.follower; next != nil {
		r.follower = nil
		ls.confirmer.beforeReply(func() { ls.startLock(next) })
	}
}

// maxLocks bounds the locks of an untrusted session.
const maxLocks = 1 << 16

// holdsTooManyLocks is called for each SetLock, and counts the locks now and then.
func (se *session) holdsTooManyLocks() bool {
	se.lockCalls++
	return se.untrusted && se.lockCalls%(maxLocks/16) == 0 && len(se.drive.locks.table.Owned(se.ID)) > maxLocks
}

// recallLocks reports whether another session manages the inode's locks. If so, it downgrades
// that session's lease and restarts the request afterwards.
func (ls *lockServer) recallLocks(r *lockRequest) bool {
	for _, l := range r.se.drive.leases.on(r.lock.Ino) {
		if l.holder == r.se || l.kind != meta.LeaseWrite || !l.managesLocks {
			continue
		}
		// The recall may take long, so leadership is confirmed again. That also orders this
		// request after the SetLock requests with which the holder reports its locks.
		target := recallTarget{holder: l.holder, ino: r.lock.Ino, mode: meta.RecallDowngrade}
		ls.recalls.recall([]recallTarget{target}, func() {
			ls.confirmer.beforeReply(func() { ls.startLock(r) })
		})
		return true
	}
	return false
}

func lockError(kind errs.Kind) error { return errs.E("lock.set", kind, "", nil) }

// answer replies that a lock request has failed, or with a nil error that the lock is set.
func (ls *lockServer) answer(r *lockRequest, err error) {
	ls.answerWithoutLeases(r.stream, r.lock.Ino)
	if err == nil && r.comesWithLease() {
		ls.fetchLease(r)
		return
	}
	delete(r.stream.setLocks, r.id)
	if r.stream.closed {
		return // the client repeats the request, and finds the lock set
	}
	if err != nil {
		ls.reads.answer(r.request, meta.Failed(err), nil)
		return
	}
	var grants []meta.Grant
	if !r.noGrant && !r.lock.SharesPages() {
		grants = r.se.delegateLocks(r.lock.Ino)
	}
	ls.reads.answer(r.request, meta.Outcome{Result: &meta.EmptyResult{}}, grants)
}

// delegateLocks grants the session a write lease that lets it manage the inode's locks,
// unless another session has a lease on the inode, or holds or wants one of its locks.
func (se *session) delegateLocks(ino meta.Ino) []meta.Grant {
	f := &se.drive.locks
	if !se.mayGetLeases() || se.bestLease(ino) != meta.LeaseWrite ||
		f.awaitingHolder[ino] > 0 || f.table.Foreign(ino, se.ID) {
		return nil
	}
	g := grantBuilder{se: se}
	g.grant(ino, meta.LeaseWrite)
	if len(g.grants) > 0 {
		se.lease(ino).managesLocks = true
	}
	return g.grants
}

// answerWoken answers the queued requests that have got their locks.
func (ls *lockServer) answerWoken(f *fileLocks, woken []locks.Ticket) {
	for _, ticket := range woken {
		if r := f.queued[ticket]; r != nil {
			delete(f.queued, ticket)
			ls.answer(r, nil)
			ls.askForDatabaseLease(r)
		}
	}
}

// askForDatabaseLease is called when a request has been queued or granted.
func (ls *lockServer) askForDatabaseLease(r *lockRequest) {
	if !r.lock.IsTurn() {
		return
	}
	holder := r.se.drive.locks.table.WantedTurn(r.lock.Ino)
	for _, se := range r.se.drive.sessions {
		if se.ID == holder && se.stream != nil && se.reclaimed {
			ls.send(se.stream, &meta.TurnWanted{Index: r.lock.Ino})
		}
	}
}

// onCancelOp interrupts a SetLock. One that is still waiting for its confirmation is
// answered by setLock.
func (ls *lockServer) onCancelOp(st *stream, cancel *meta.CancelOp) {
	r := st.setLocks[cancel.ID]
	if r == nil {
		return // already answered, or not a SetLock
	}
	if r.awaitsLease {
		ls.answerWithoutLeases(st, r.lock.Ino)
		return
	}
	r.cancelled = true
	f := &r.se.drive.locks
	if r.awaitsHolder || f.dequeue(r) {
		f.endHolderWait(r)
		ls.answer(r, lockError(errs.Interrupted))
		ls.startFollower(r)
	}
}

// installLocks replaces a session's locks with the claimed ones. It returns false if one of
// them conflicts with a lock of another session that it may not overlap.
func (ls *lockServer) installLocks(se *session, claims []meta.FileLock, mayOverlap func(meta.SessionID) bool) bool {
	f := &se.drive.locks
	woken, ok := f.table.DeclareBeside(se.ID, claims, mayOverlap)
	ls.answerWoken(f, woken)
	return ok
}

// dropSession releases the locks of a session that has ended.
func (ls *lockServer) dropSession(se *session) {
	f := &se.drive.locks
	ls.answerWoken(f, f.table.DropSession(se.ID))
}
