package core

import "agentdrive/metaserver/meta"

// A read is executed on the applied state, after a leadership confirmation. That state lacks
// the changes which other sessions still buffer under write leases. So a read first has the
// holder of its subject flush, then the holders of the entries that it finds, and is
// executed again until its result depends on no unflushed inode (rule M3).

// lowerDirAfter is the number of executions after which a read also downgrades the write
// lease of its directory. Otherwise the holder could keep adding entries, and the read would
// never finish.
const lowerDirAfter = 3

// rereadWindow is how soon a second read of an inode downgrades its writer: 2 s.
func (e *env) rereadWindow() Time { return e.cfg.TTL * 2 / 15 }

// request is an operation that is answered without a Raft entry: a read, an Acquire or a
// lock operation.
type request struct {
	stream   *stream
	se       *session
	id       meta.OpID
	op       meta.Op
	afterSeq uint64             // it must see the session's own log up to this record
	onResult func(meta.Outcome) // receives the outcome of each execution

	token      Token             // of the latest execution
	executions int               // for bounding retries
	flushed    map[meta.Ino]bool // inodes whose writers were asked to flush since it arrived
	inSubtree  bool              // the state has confirmed that a confined session may access it
	latches    *latchSet         // of an Acquire

	downgradingRead
}

func (r *request) releaseLatches() {
	if r.latches != nil {
		r.se.drive.latches.release(r.latches, false)
	}
}

// abandoned reports whether the request's stream is closed, and if so releases its latches.
// The client repeats the request on its next stream.
func (r *request) abandoned() bool {
	if r.stream.closed {
		r.releaseLatches()
		r.se.drive.downgrades.remove(r)
	}
	return r.stream.closed
}

// awaitsOwnLog reports whether the request builds on log records that are being committed.
func (r *request) awaitsOwnLog() bool {
	return r.afterSeq > r.se.LastLogSeq && r.afterSeq <= r.se.log.received
}

// needsSubtreeCheck reports whether the request must be executed once, to check its inodes,
// before it may cause a recall.
func (r *request) needsSubtreeCheck() bool { return r.se.confined() && !r.inSubtree }

// isSpeculative reports whether the client uses only what the reply grants, so that no holder
// has to flush and rule M3 does not apply.
func (r *request) isSpeculative() bool {
	list, ok := r.op.(*meta.ListDir)
	return ok && list.Speculative || r.op.Kind() == meta.KindListTree
}

// takesOverFiles reports whether the read is a listing for a client that is changing most
// files of a directory which it holds. A mere flush would cost each file a second recall.
func (r *request) takesOverFiles() bool {
	list, ok := r.op.(*meta.ListDir)
	return ok && list.Write && r.se.leaseKind(list.Dir) == meta.LeaseWrite
}

// readSubject returns the inode that a read is about, or 0 if it ignores leases.
func readSubject(op meta.Op) (ino meta.Ino, readsEntries bool) {
	desc := meta.Describe(op)
	if desc.Access != meta.ReadsInode && desc.Access != meta.ReadsEntries {
		return 0, false
	}
	return desc.Inodes[0], desc.Access == meta.ReadsEntries
}

// needsFlush reports whether another session may buffer changes to an inode that the request
// must see. That is never so for an inode on which the requester has a lease itself. In
// particular, a holder whose Ack is awaited is answered at once (rule S2).
func (r *request) needsFlush(ino meta.Ino) bool {
	d := r.se.drive
	return d.leases.hasOtherWriters(r.se) && !r.flushed[ino] && !d.breaks.noQuery &&
		d.leases.kindOfOthers(ino, r.se) == meta.LeaseWrite
}

// flushTarget returns the recall that makes the writer of an inode flush. The writer keeps
// its lease (Query), unless the caller wants a downgrade or the inode was read recently.
func (d *drive) flushTarget(ino meta.Ino, downgrade bool) recallTarget {
	t := recallTarget{ino: ino, mode: meta.RecallQuery}
	if n := d.leases.inodes[ino]; n != nil { // an implied lease has no record
		downgrade = downgrade || n.lastFlush != 0 && d.now-n.lastFlush <= d.rereadWindow()
		n.lastFlush = max(d.now, 1)
	}
	if downgrade {
		t.mode = meta.RecallDowngrade
	}
	for _, l := range d.leases.on(ino) {
		if l.possibleKind() == meta.LeaseWrite {
			t.holder = l.holder
			break
		}
	}
	return t
}

// entriesToFlush returns the recalls for the entries of a result that other sessions hold for
// writing (rule M3).
func (r *request) entriesToFlush(o *meta.Outcome) []recallTarget {
	d := r.se.drive
	if !d.leases.hasOtherWriters(r.se) {
		return nil
	}
	dir, readsEntries := readSubject(r.op)
	// A client that looks up a name asks for the inode next, unless it may cache the reply.
	// After a Query that would take a second recall.
	downgrade := r.op.Kind() == meta.KindLookup || r.op.Kind() == meta.KindLookupFile || readsEntries && d.contention.isIdle(dir)
	var targets []recallTarget
	forEachEntry(o, func(a *meta.Attr) {
		if !r.needsFlush(a.Ino) {
			return
		}
		target := d.flushTarget(a.Ino, downgrade)
		if r.takesOverFiles() && !a.IsDir() {
			target.mode = meta.RecallRelease
		}
		targets = append(targets, target)
	})
	if len(targets) > 0 && r.executions >= lowerDirAfter && readsEntries &&
		d.leases.kindOfOthers(dir, r.se) == meta.LeaseWrite {
		targets = append(targets, d.flushTarget(dir, true))
	}
	return targets
}

// missedFlush reports whether a result has an entry whose write lease ended while the state
// was being read. The result may then lack the writer's last changes (rule M3).
func (r *request) missedFlush(o *meta.Outcome) (missed bool) {
	d := r.se.drive
	forEachEntry(o, func(a *meta.Attr) {
		missed = missed || !r.flushed[a.Ino] && d.changes.writeLeaseEndedSince(a.Ino, r.token)
	})
	return missed && !d.breaks.noQuery
}

// inodesOf returns the subject of a read, and the entries of its result.
func (r *request) inodesOf(o *meta.Outcome) (inos []meta.Ino) {
	if ino, _ := readSubject(r.op); ino != 0 {
		inos = append(inos, ino)
	}
	forEachEntry(o, func(a *meta.Attr) { inos = append(inos, a.Ino) })
	return inos
}

// reader answers reads, and executes the state reads of the other requests.
type reader struct {
	*env
	confirmer   *confirmer
	stateReader *stateReader
	recalls     *recaller

	treeWaits []treeWait // oldest first
}

// prepare returns the function that starts a read once leadership is confirmed.
func (rd *reader) prepare(r *request) (start func()) {
	r.onResult = func(o meta.Outcome) { rd.onResult(r, o) }
	return func() { r.se.unlessReserved(r.op, func() { rd.startRead(r) }) }
}

// startRead begins or restarts a confirmed read.
func (rd *reader) startRead(r *request) {
	if r.abandoned() {
		return
	}
	d := r.se.drive
	ino, _ := readSubject(r.op)
	switch {
	case !d.usesLeases:
		rd.execute(r)
	case r.awaitsOwnLog():
		r.se.afterLogApplied(r.afterSeq, func() { rd.startRead(r) })
	case rd.awaitsMissing(r, &meta.Outcome{}):
	case rd.breaks.queueReads && d.latches.isLatched(latchKey{ino: ino}):
		rd.queueBehindLatch(r, ino)
	case r.needsSubtreeCheck():
		rd.execute(r)
	default:
		if !rd.flushSubject(r) {
			rd.execute(r)
		}
	}
}

// awaitsMissing reports whether a missing session may have changed the subject of a read or the
// entries of its result. The read then starts again later (rule S5). A ListTree need not wait, because
// its client uses only what is granted, and nothing is granted that a missing session may hold.
func (rd *reader) awaitsMissing(r *request, o *meta.Outcome) bool {
	b := &r.se.drive.reclaims
	return b.awaitsAny() && r.op.Kind() != meta.KindListTree && b.delays(r.se, r.inodesOf(o), meta.LeaseRead, func() { rd.startRead(r) })
}

// execute reads the state and passes the outcome to r.onResult.
func (rd *reader) execute(r *request) {
	barrier := &r.se.drive.barrier
	if barrier.isClosed() {
		barrier.wait(func() { rd.execute(r) })
		return
	}
	r.executions++
	r.token = rd.stateReader.read(r.se.Drive, r.se.Subtree(), r.op, func(o meta.Outcome) {
		switch {
		case r.abandoned():
		case barrier.overlapped(r.token):
			rd.execute(r)
		default:
			r.onResult(o)
		}
	})
}

// flushSubject asks the writer of a read's subject to flush, and reports whether there is one.
func (rd *reader) flushSubject(r *request) bool {
	if r.isSpeculative() {
		return false
	}
	d := r.se.drive
	ino, readsEntries := readSubject(r.op)
	if readsEntries {
		d.contention.recordDirRead(ino, r.se)
	}
	if ino == 0 || !r.needsFlush(ino) {
		return false
	}
	if r.op.Kind() == meta.KindReadMap {
		d.contention.recordContentRead(ino, r.se)
	}
	downgrade := r.op.Kind() == meta.KindReadMap || readsEntries && d.contention.isIdle(ino)
	rd.recallAndExecute(r, []recallTarget{d.flushTarget(ino, downgrade)})
	return true
}

// recallAndExecute executes a request after the recalls have completed. They may take long,
// so leadership is confirmed again first. Calling stopWaiting executes the request without them.
func (rd *reader) recallAndExecute(r *request, targets []recallTarget) (stopWaiting func()) {
	if r.flushed == nil {
		r.flushed = map[meta.Ino]bool{}
	}
	for _, t := range targets {
		r.flushed[t.ino] = true
	}
	rd.stats.ReadRepeats++
	if r.latches == nil {
		r.se.drive.downgrades.add(r, targets)
	}
	waiting := true
	stopWaiting = func() {
		if !waiting || r.abandoned() {
			return
		}
		waiting = false
		rd.confirmer.beforeReply(func() {
			if !r.abandoned() {
				rd.execute(r)
			}
		})
	}
	rd.recalls.recall(targets, stopWaiting)
	return stopWaiting
}

// onResult answers a read, unless it has to be executed again.
func (rd *reader) onResult(r *request, o meta.Outcome) {
	d := r.se.drive
	if !d.usesLeases {
		rd.answer(r, o, nil)
		return
	}
	if rd.awaitsMissing(r, &o) {
		return
	}
	if r.needsSubtreeCheck() && !rd.finishSubtreeCheck(r, o) {
		return
	}
	if res, ok := o.Result.(*meta.TreeResult); ok {
		if targets := r.treeRecalls(r.op.(*meta.ListTree), res); len(targets) > 0 {
			rd.treeWaits = append(rd.treeWaits, treeWait{rd.now + rd.responseGrace(), rd.recallAndExecute(r, targets)})
			return
		}
	}
	if !r.isSpeculative() {
		if targets := r.entriesToFlush(&o); len(targets) > 0 {
			rd.recallAndExecute(r, targets)
			return
		}
		if r.missedFlush(&o) {
			rd.execute(r)
			return
		}
	}
	rd.answer(r, o, grantsOfRead(r.se, r.op, &o, r.token))
}

// finishSubtreeCheck handles the first execution of a confined session's read, after which
// the writer of its subject may be asked to flush. It reports whether the outcome is usable.
// If not, the read has been refused or will be executed again.
func (rd *reader) finishSubtreeCheck(r *request, o meta.Outcome) bool {
	if !isCacheable(&o) {
		rd.answer(r, o, nil)
		return false
	}
	r.inSubtree = true
	if !rd.flushSubject(r) {
		ino, _ := readSubject(r.op)
		if !r.se.drive.changes.writeLeaseEndedSince(ino, r.token) {
			return true
		}
		rd.execute(r)
	}
	r.executions = 0
	return false
}

// answer sends the reply to a request.
func (rd *reader) answer(r *request, o meta.Outcome, grants []meta.Grant) {
	r.stream.unanswered--
	r.se.drive.downgrades.remove(r)
	rd.sendReply(r.stream, r.id, o, grants)
}

// queueBehindLatch violates rule S2, for the tests that must notice.
func (rd *reader) queueBehindLatch(r *request, ino meta.Ino) {
	table := &r.se.drive.latches
	set := &latchSet{owner: r.se, specs: []latchSpec{{latchKey{ino: ino}, latchExclusive}}}
	set.onAcquired = func() {
		table.release(set, false)
		if !r.stream.closed {
			rd.execute(r)
		}
	}
	table.acquire(set)
}
