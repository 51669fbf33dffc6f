package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A client sends Acquire to get the leases for executing an operation locally. The request
// latches the inodes that it wants for writing, so that it is never answered between another
// mutation's recalls and its application. It then reads their attributes, and recalls the
// leases on files and on directories that other sessions are not using. A lease that cannot
// be had soon is refused, and the client sends its operation to the leader instead.

// maxAcquireExecutions bounds how often an Acquire is executed before it is answered with
// the leases that are available.
const maxAcquireExecutions = 4

// acquireRequest is an Acquire in progress.
type acquireRequest struct {
	*request
	wants   []meta.Grant
	refused bool // it will be answered without any grant
	yielded bool // it has waited for the reads that were ahead of it
}

// acquirer answers Acquire requests.
type acquirer struct {
	*env
	recalls *recaller
	reads   *reader
}

// prepare returns the function that starts an Acquire once leadership is confirmed.
func (ac *acquirer) prepare(r *request, op *meta.Acquire) (start func()) {
	a := &acquireRequest{request: r, wants: op.Wants}
	r.onResult = func(o meta.Outcome) {
		if res, ok := o.Result.(*meta.AcquireResult); ok && r.se.drive.usesLeases {
			ac.onAttributes(a, res)
			return
		}
		r.releaseLatches()
		ac.reads.answer(r, o, nil)
	}
	return func() { ac.startAcquire(a) }
}

func (ac *acquirer) startAcquire(a *acquireRequest) {
	se, d := a.se, a.se.drive
	switch {
	case a.stream.closed:
	case !d.usesLeases:
		ac.reads.execute(a.request)
	case d.reclaims.awaitsAny() && a.awaitsMissing(func() { ac.startAcquire(a) }):
	case a.awaitsOwnLog():
		se.afterLogApplied(a.afterSeq, func() { ac.startAcquire(a) })
	default:
		ac.stats.Acquires++
		// An inode that the session has a lease on is known to be in its subtree.
		unleased := func(w meta.Grant) bool { return !se.hasLease(w.Ino) }
		if se.confined() && slices.ContainsFunc(a.wants, unleased) {
			ac.reads.execute(a.request) // continues in finishSubtreeCheck
			return
		}
		ac.latchAndExecute(a, a.wants)
	}
}

// awaitsMissing is reclaimBarrier.delays for the wanted leases.
func (a *acquireRequest) awaitsMissing(retry func()) bool {
	byKind := map[meta.LeaseKind][]meta.Ino{}
	for _, w := range a.wants {
		byKind[w.Kind] = append(byKind[w.Kind], w.Ino)
	}
	b := &a.se.drive.reclaims
	return b.delays(a.se, byKind[meta.LeaseWrite], meta.LeaseWrite, retry) ||
		b.delays(a.se, append(byKind[meta.LeaseRead], byKind[meta.LeaseNone]...), meta.LeaseRead, retry)
}

// finishSubtreeCheck continues with the inodes that are in the session's subtree. The state
// returns no attributes for the others.
func (ac *acquirer) finishSubtreeCheck(a *acquireRequest, res *meta.AcquireResult) {
	a.executions = 0
	var inside []meta.Grant
	for i, w := range a.wants {
		if i < len(res.Attrs) && res.Attrs[i].Ino == w.Ino {
			inside = append(inside, w)
		}
	}
	ac.latchAndExecute(a, inside)
}

// latchAndExecute latches the inodes that are wanted for writing, and reads the attributes.
// It never waits for an inode that is being recalled from the session: see refuseAcquires.
func (ac *acquirer) latchAndExecute(a *acquireRequest, wants []meta.Grant) {
	se := a.se
	var specs []latchSpec
	for _, w := range wants {
		a.refused = a.refused || se.recalls.isRevoking(w.Ino) || se.isAppendingTo(w.Ino)
		// It would wait for all changes of a contended inode, and block them, only to be refused.
		a.refused = a.refused || w.Kind == meta.LeaseWrite && se.drive.contention.isContended(w.Ino)
		// Synchronous writes keep a contended file latched, so a reader has to queue with them.
		queues := se.usesTimeSlices() && se.drive.contention.isContended(w.Ino)
		if w.Kind == meta.LeaseWrite || queues {
			specs = append(specs, latchSpec{latchKey{ino: w.Ino}, latchExclusive})
		}
	}
	if a.refused {
		ac.reads.execute(a.request)
		return
	}
	waiting := &waitingAcquire{wants: a.wants, refuse: func() { ac.refuseWaiting(a) }}
	se.recalls.acquires = append(se.recalls.acquires, waiting)
	stopWaiting := func() {
		se.recalls.acquires = slices.DeleteFunc(se.recalls.acquires, func(x *waitingAcquire) bool {
			return x == waiting
		})
	}
	if reads := se.drive.downgrades.find(se, specs); len(reads) > 0 && !a.yielded {
		a.yielded = true
		afterAnswers(reads, func() {
			stopWaiting()
			if !a.refused && !a.abandoned() {
				ac.latchAndExecute(a, wants)
			}
		})
		return
	}
	a.latches = &latchSet{owner: se, specs: sortLatches(specs), onAcquired: func() {
		stopWaiting()
		if !a.abandoned() {
			ac.reads.execute(a.request)
		}
	}}
	se.drive.latches.acquire(a.latches)
}

// refuseWaiting stops an Acquire's wait for latches or reads, and has it answered without grants.
func (ac *acquirer) refuseWaiting(a *acquireRequest) {
	if a.latches != nil {
		a.se.drive.latches.cancel(a.latches)
	}
	a.refused, a.latches = true, nil
	if !a.stream.closed {
		ac.reads.execute(a.request)
	}
}

// onAttributes recalls the leases that are in the way, or answers the Acquire.
func (ac *acquirer) onAttributes(a *acquireRequest, res *meta.AcquireResult) {
	if a.latches == nil && !a.refused {
		ac.finishSubtreeCheck(a, res)
		return
	}
	for len(res.Attrs) < len(a.wants) {
		res.Attrs = append(res.Attrs, meta.Attr{})
	}
	mayGrant := !a.refused && a.se.mayGetLeases()
	if mayGrant && a.executions < maxAcquireExecutions {
		if targets := ac.planAcquireRecalls(a, res); len(targets) > 0 {
			a.se.drive.latches.admitReaders(a.latches, a.executions == 1 && a.se.usesTimeSlices())
			ac.reads.recallAndExecute(a.request, targets)
			return
		}
		if a.attributesAreStale() {
			ac.reads.execute(a.request)
			return
		}
	}
	g := grantBuilder{se: a.se, asOf: a.token}
	if mayGrant {
		for i, w := range a.wants {
			a.grantWanted(&g, w, &res.Attrs[i])
		}
	}
	ac.stats.Refused += uint64(len(a.wants) - len(g.grants))
	a.releaseLatches()
	if slices.ContainsFunc(a.wants, func(w meta.Grant) bool { return w.Kind == meta.LeaseWrite }) {
		g.grantDriveLease()
	}
	ac.reads.answer(a.request, meta.Outcome{Result: res}, g.grants)
}

// planAcquireRecalls returns the leases that other sessions must give up. If any wanted write
// lease will be refused anyway, it returns none: the operation cannot be local.
func (ac *acquirer) planAcquireRecalls(a *acquireRequest, res *meta.AcquireResult) []recallTarget {
	se, d := a.se, a.se.drive
	var targets []recallTarget
	refused := false
	for i, w := range a.wants {
		switch attr := &res.Attrs[i]; {
		case attr.Ino == 0 || attr.Ino != w.Ino:
			refused = refused || w.Kind == meta.LeaseWrite
		case w.Kind != meta.LeaseWrite:
			if w.Kind == meta.LeaseRead && a.needsFlush(w.Ino) {
				targets = append(targets, d.flushTarget(w.Ino, true))
			}
		case !se.mayGetWriteLease(w.Ino):
			refused = true
		case se.isOnlyUser(w.Ino):
			d.recordWaitingWriters(attr, se) // a crowd may have arrived during the recalls
		case attr.IsDir() && !d.contention.unusedByOthers(w.Ino, se) && !d.allShareDirectory(w.Ino, se):
			refused = true
			if d.contention.shouldPromote(w.Ino, se) {
				ac.recalls.drain(w.Ino, se)
			}
		default:
			d.contention.recordWriter(attr.Ino, attr.IsDir(), se)
			d.recordWaitingWriters(attr, se)
			for _, l := range d.leases.on(w.Ino) {
				if l.holder != se {
					targets = append(targets, recallTarget{holder: l.holder, ino: w.Ino, mode: meta.RecallRelease})
				}
			}
		}
	}
	if refused {
		return nil
	}
	return targets
}

// recordWaitingWriters counts the sessions that queue behind se for an inode (rule S9).
func (d *drive) recordWaitingWriters(attr *meta.Attr, se *session) {
	for _, waiter := range d.latches.waiters(attr.Ino) {
		d.contention.recordWriter(attr.Ino, attr.IsDir(), waiter.owner)
	}
}

// allShareDirectory reports whether se and all lease holders of a directory can take turns
// at it (rule S9).
func (d *drive) allShareDirectory(dir meta.Ino, se *session) bool {
	for _, l := range d.leases.on(dir) {
		if !l.holder.sharesDirectories() && !l.accessOnly {
			return false
		}
	}
	return se.sharesDirectories()
}

func (a *acquireRequest) attributesAreStale() bool {
	return slices.ContainsFunc(a.wants, func(w meta.Grant) bool { return a.se.mayHaveChanged(w.Ino, a.token) })
}

// grantWanted grants one wanted lease, or a weaker one, or none.
func (a *acquireRequest) grantWanted(g *grantBuilder, w meta.Grant, attr *meta.Attr) {
	se, d, key := a.se, a.se.drive, latchKey{ino: w.Ino}
	if w.Kind == meta.LeaseNone || attr.Ino == 0 || se.isUnleasedOrphan(attr) {
		return
	}
	latchedByOthers := w.Kind == meta.LeaseRead && d.latches.isLatched(key) && !a.latches.holds(key)
	if (latchedByOthers || se.mayHaveChanged(w.Ino, a.token)) && !d.breaks.staleGrant {
		return
	}
	kind := meta.LeaseRead
	if w.Kind != meta.LeaseRead && se.mayGetWriteLease(w.Ino) && se.isOnlyUser(w.Ino) {
		kind = meta.LeaseWrite
	}
	if w.Kind == meta.LeaseRead && !attr.IsDir() {
		g.grant(w.Ino, kind) // for its content
	} else {
		g.grantUncontended(w.Ino, kind)
	}
}
