package core

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// A recall asks the holder of a lease to flush its changes, and usually to give up some or
// all of the lease, because another session needs the inode. It has four steps:
//
//  1. recaller.recall sends one Recall frame to each holder. From now on the holder gets no
//     new grant on an inode whose lease is being revoked (rule M1).
//  2. The holder sends its buffered changes as log records, invalidates its caches, and
//     sends an Ack with the sequence number of its last record.
//  3. recaller.onAck refuses further records under the old lease, and waits until the
//     records up to that number have been applied.
//  4. recaller.completeRecall lowers the lease and wakes the operations that waited.
//
// A holder that neither acknowledges nor reports progress for one TTL is evicted
// (sessionTable.closeOverdue), and the end of its session wakes the waiters instead. If its
// stream breaks, the recall is sent again after it has reconnected (recaller.resend).

// recallTarget is a lease to recall, and how.
type recallTarget struct {
	holder *session
	ino    meta.Ino
	mode   meta.RecallMode
	names  []string // for meta.RecallNames
}

// recall is one Recall frame that has not completed.
type recall struct {
	id       uint64 // 0 until it has been sent on the holder's current stream
	items    []*recallItem
	started  Time
	deadline Time // for an Ack or a report of progress

	acked     bool
	ackedSeq  uint64       // the Ack takes effect when the holder's log is applied up to here
	released  []meta.Grant // leases that the holder gave up beyond what was asked
	completed bool
}

// recallItem is one lease in a recall, with the operations that wait for it.
type recallItem struct {
	recallTarget
	waiters []*waiter
}

// leaseAfter returns the strongest lease that a holder keeps when it acknowledges a mode.
func leaseAfter(mode meta.RecallMode) meta.LeaseKind {
	switch mode {
	case meta.RecallQuery, meta.RecallDrain:
		return meta.LeaseWrite // the Ack itself gives up nothing
	case meta.RecallRelease:
		return meta.LeaseNone
	}
	return meta.LeaseRead
}

// revokes reports whether a mode takes anything from the holder: its lease, or cached data.
func revokes(mode meta.RecallMode) bool { return leaseAfter(mode) < meta.LeaseWrite }

// keptLease returns the strongest lease that the holder keeps according to its Ack.
func (r *recall) keptLease(it *recallItem) meta.LeaseKind {
	kind := leaseAfter(it.mode)
	for _, g := range r.released {
		if g.Ino == it.ino {
			kind = min(kind, g.Kind)
		}
	}
	return kind
}

// sessionRecalls are the recalls that one holder has not completed.
type sessionRecalls struct {
	pending  []*recall // oldest first
	lastID   uint64
	revoking map[meta.Ino]int // the pending items that revoke something, by inode

	// acquires are the holder's own Acquire requests that wait for latches.
	acquires []*waitingAcquire
}

// waitingAcquire lets a recall cancel an Acquire: see refuseAcquires.
type waitingAcquire struct {
	wants  []meta.Grant
	refuse func()
}

// isRevoking reports whether a pending recall takes something on this inode from the holder.
func (s *sessionRecalls) isRevoking(ino meta.Ino) bool { return s.revoking[ino] > 0 }

// ackDeadline returns the earliest deadline of an unacknowledged recall, or 0.
func (s *sessionRecalls) ackDeadline() (deadline Time) {
	for _, r := range s.pending {
		if !r.acked {
			deadline = earliest(deadline, r.deadline)
		}
	}
	return deadline
}

// findCovering returns a pending item that makes a new recall of the target unnecessary.
// Only an item that revokes the write lease can, because the holder cannot change the inode
// after it. A pending Query cannot: the holder may have written since it answered that.
func (s *sessionRecalls) findCovering(t *recallTarget) *recallItem {
	shareable := t.mode == meta.RecallQuery || t.mode == meta.RecallDowngrade || t.mode == meta.RecallRelease
	if !shareable || !s.isRevoking(t.ino) {
		return nil
	}
	for _, r := range s.pending {
		for _, it := range r.items {
			if it.ino == t.ino && revokes(it.mode) && leaseAfter(it.mode) <= leaseAfter(t.mode) {
				return it
			}
		}
	}
	return nil
}

// refuseAcquires refuses the holder's waiting Acquires of an inode that is being recalled.
// Otherwise they could deadlock: the Ack may wait for kernel pages that stay locked until the
// Acquire is answered, and the Acquire for a latch that is held until the Ack arrives.
func (s *sessionRecalls) refuseAcquires(ino meta.Ino) {
	var refused []*waitingAcquire
	s.acquires = slices.DeleteFunc(s.acquires, func(a *waitingAcquire) bool {
		wanted := slices.ContainsFunc(a.wants, func(w meta.Grant) bool { return w.Ino == ino })
		if wanted {
			refused = append(refused, a)
		}
		return wanted
	})
	for _, a := range refused {
		a.refuse()
	}
}

// finishItem allows grants on the item's inode again, and wakes its waiters.
func (s *sessionRecalls) finishItem(it *recallItem, ready *readyQueue) {
	if revokes(it.mode) {
		s.revoking[it.ino]--
		if s.revoking[it.ino] == 0 {
			delete(s.revoking, it.ino)
		}
	}
	for _, w := range it.waiters {
		w.done(ready)
	}
	it.waiters = nil
}

// abandon finishes all recalls of a session that has ended.
func (s *sessionRecalls) abandon(ready *readyQueue) {
	for _, r := range s.pending {
		for _, it := range r.items {
			s.finishItem(it, ready)
		}
	}
	s.pending = nil
}

// recaller takes leases back from their holders.
type recaller struct {
	*env
	sessions *sessionTable
	streams  *streamTable
}

// recall sends one frame to each holder among the targets. When all have completed, then
// runs at the end of that step; it never runs if there are no targets. A holder's recalls
// are independent: a later one does not wait for an earlier one.
func (rc *recaller) recall(targets []recallTarget, then func()) {
	slices.SortStableFunc(targets, func(a, b recallTarget) int {
		return cmp.Or(cmp.Compare(a.holder.ID, b.holder.ID), cmp.Compare(a.ino, b.ino))
	})
	w := &waiter{then: then}
	for len(targets) > 0 {
		own := ofFirstHolder(targets)
		rc.recallDriveLease(own[0].holder.drive) // so that later requests know which leases are upgraded
		rc.recallFrom(own[0].holder, own, w)
		targets = targets[len(own):]
	}
}

// ofFirstHolder returns the leading targets that have the same holder.
func ofFirstHolder(targets []recallTarget) []recallTarget {
	n := 1
	for n < len(targets) && targets[n].holder == targets[0].holder {
		n++
	}
	return targets[:n]
}

// recallWithoutWaiting is recall for callers that do not need the result.
func (rc *recaller) recallWithoutWaiting(targets []recallTarget) { rc.recall(targets, func() {}) }

func (rc *recaller) recallFrom(holder *session, targets []recallTarget, w *waiter) {
	r := &recall{started: rc.now, deadline: rc.now + rc.cfg.TTL}
	for _, t := range targets {
		if r.mergeNames(&t) {
			continue
		}
		it := holder.recalls.findCovering(&t)
		if it == nil {
			it = rc.addItem(r, t)
		}
		it.waiters = append(it.waiters, w)
		w.pending++
	}
	if len(r.items) > 0 {
		holder.recalls.pending = append(holder.recalls.pending, r)
		rc.sessions.watchDeadline(r.deadline)
		rc.sendRecall(holder, r)
	}
}

// mergeNames adds a target to the last item if both recall names of the same directory.
func (r *recall) mergeNames(t *recallTarget) bool {
	if t.mode != meta.RecallNames || len(r.items) == 0 {
		return false
	}
	last := r.items[len(r.items)-1]
	if last.ino != t.ino || last.mode != t.mode {
		return false
	}
	last.names = slices.Concat(last.names, t.names)
	return true
}

func (rc *recaller) addItem(r *recall, t recallTarget) *recallItem {
	it := &recallItem{recallTarget: t}
	r.items = append(r.items, it)
	rc.stats.Recalls[t.mode]++
	if revokes(t.mode) {
		t.holder.recalls.revoking[t.ino]++
		t.holder.recalls.refuseAcquires(t.ino)
	}
	return it
}

func (rc *recaller) sendRecall(holder *session, r *recall) {
	if holder.stream == nil || !holder.reclaimed {
		return // resend sends it when the holder has reconnected and reclaimed its leases
	}
	holder.recalls.lastID++
	r.id = holder.recalls.lastID
	f := &meta.Recall{ID: r.id}
	for _, it := range r.items {
		f.Items = append(f.Items, meta.RecallItem{Ino: it.ino, Mode: it.mode, Names: it.names})
	}
	rc.send(holder.stream, f)
}

// onProgress extends the deadlines of recalls for which the holder is still flushing.
func (rc *recaller) onProgress(holder *session, ids []uint64) {
	for _, r := range holder.recalls.pending {
		if slices.Contains(ids, r.id) {
			rc.extend(holder, r)
		}
	}
}

// maxRecallTTLs bounds the recall of an untrusted session, whose reports of progress may be false.
const maxRecallTTLs = 20

func (rc *recaller) extend(holder *session, r *recall) {
	r.deadline = rc.now + rc.cfg.TTL
	if holder.untrusted {
		r.deadline = min(r.deadline, r.started+maxRecallTTLs*rc.cfg.TTL)
	}
	rc.sessions.watchDeadline(r.deadline)
}

// onAck handles a holder's acknowledgement. Its later log records may not use the recalled
// leases. Other sessions must still respect them until its earlier records are applied,
// because only then does the state contain the holder's changes.
func (rc *recaller) onAck(st *stream, f *meta.Ack) {
	holder := st.session
	i := slices.IndexFunc(holder.recalls.pending, func(r *recall) bool {
		return r.id == f.Recall && r.id != 0 && !r.acked
	})
	if i < 0 {
		return // the recall was sent on an earlier stream
	}
	if holder.closing {
		return // its log is no longer accepted; the end of the session finishes the recall
	}
	if f.LogSeq > holder.log.received {
		rc.streams.evict(st, protocolError("acknowledgement refers to log records that were never received"))
		return
	}
	r := holder.recalls.pending[i]
	if slices.ContainsFunc(r.items, func(it *recallItem) bool { return it.ino == meta.EveryInode }) {
		rc.streams.evict(st, protocolError("only a Reclaim returns the blanket lease"))
		return
	}
	r.acked, r.ackedSeq, r.released = true, holder.endOfLog(f.LogSeq), f.Less
	for _, it := range r.items {
		holder.restrictLog(it.ino, r.keptLease(it))
	}
	holder.afterLogApplied(r.ackedSeq, func() { rc.completeRecall(holder, r) })
}

// completeRecall lowers the leases of an acknowledged recall and wakes its waiters.
func (rc *recaller) completeRecall(holder *session, r *recall) {
	if holder.ended || !r.acked || r.completed || r.ackedSeq > holder.LastLogSeq {
		return // the recall was sent again meanwhile, and only its new Ack counts
	}
	r.completed = true
	holder.recalls.pending = slices.DeleteFunc(holder.recalls.pending, func(x *recall) bool { return x == r })
	for _, it := range r.items {
		holder.drive.leases.lower(holder, it.ino, r.keptLease(it))
		holder.recalls.finishItem(it, &rc.ready)
	}
	took := rc.now - r.started
	rc.emit(HandedOver{took})
	rc.stats.RecallsDone++
	rc.stats.RecallTime += took
	rc.stats.RecallLongest = max(rc.stats.RecallLongest, took)
}

// resend sends the pending recalls of a holder that has reconnected, with new ids. Items
// are finished without a frame if the holder has not reclaimed what they would take.
func (rc *recaller) resend(holder *session) {
	old := holder.recalls.pending
	holder.recalls.pending = nil
	for _, r := range old {
		r.acked, r.id = false, 0
		rc.extend(holder, r) // the holder could not answer while it was disconnected
		var needed []*recallItem
		for _, it := range r.items {
			l := holder.possibleLease(it.ino)
			onlyForWriters := it.mode == meta.RecallQuery || it.mode == meta.RecallDowngrade
			if l == nil || onlyForWriters && l.kind != meta.LeaseWrite {
				holder.recalls.finishItem(it, &rc.ready)
				continue
			}
			if it.mode == meta.RecallDrain {
				l.draining = true
			}
			needed = append(needed, it)
		}
		r.items = needed
		if len(needed) > 0 {
			holder.recalls.pending = append(holder.recalls.pending, r)
			rc.sendRecall(holder, r)
		}
	}
}

// drain asks all holders of a directory but se to release it when convenient.
func (rc *recaller) drain(dir meta.Ino, se *session) {
	var targets []recallTarget
	leases := se.drive.leases.on(dir)
	for i := range leases {
		if l := &leases[i]; l.holder != se && !l.draining {
			l.draining = true
			targets = append(targets, recallTarget{holder: l.holder, ino: dir, mode: meta.RecallDrain})
		}
	}
	rc.recallWithoutWaiting(targets)
}

// onRelease handles leases that a holder gives up without a recall. As with an Ack, they
// are lowered when its earlier log records have been applied.
func (rc *recaller) onRelease(st *stream, f *meta.Release) {
	holder := st.session
	if holder.closing {
		return
	}
	if f.LogSeq > holder.log.received {
		rc.streams.evict(st, protocolError("lease released after log records that were never received"))
		return
	}
	// An implied lease can be granted again at once, and the Release must not take that grant.
	released := slices.DeleteFunc(slices.Clone(f.Leases), func(g meta.Grant) bool {
		return g.Ino == meta.EveryInode || holder.impliedLease(g.Ino) != nil
	})
	downgrades := 0
	for _, g := range released {
		holder.restrictLog(g.Ino, g.Kind)
		if g.Kind == meta.LeaseRead {
			downgrades++
		}
	}
	holder.leases.downgrading += downgrades
	holder.afterLogApplied(holder.endOfLog(f.LogSeq), func() {
		holder.leases.downgrading -= downgrades
		for _, g := range released {
			holder.drive.leases.lower(holder, g.Ino, g.Kind)
		}
	})
}
