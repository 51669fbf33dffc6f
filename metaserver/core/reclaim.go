package core

import (
	"fmt"
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Leases, locks, pins and credit exist only in the leader's memory. After every Resume, the
// client therefore claims all that it holds in Reclaim frames. A new leader rebuilds its
// tables from these claims, and must wait for them before it serves the drive (rule S5).

// reclaimBarrier delays the work on a drive until the sessions from earlier terms have
// reclaimed their leases or ended.
type reclaimBarrier struct {
	*env
	missing        int // sessions whose leases are unknown
	missingWriters int // those of them that may hold write leases
	waiting        []func()
}

// expect registers a session that a new leader has found in the state.
func (b *reclaimBarrier) expect(se *session) {
	if !se.Leases {
		return
	}
	se.leasesKnown = false
	b.missing++
	if se.mayWriteLocally() {
		b.missingWriters++
	}
}

// arrive notes that a session has reclaimed its leases or ended, and retries all waiting work.
func (b *reclaimBarrier) arrive(se *session) {
	if se.leasesKnown {
		return
	}
	se.leasesKnown = true
	b.missing--
	if se.mayWriteLocally() {
		b.missingWriters--
	}
	for _, retry := range b.waiting {
		b.ready.push(retry)
	}
	b.waiting = nil
}

// awaitsAny reports whether leases may exist that this leader does not know.
func (b *reclaimBarrier) awaitsAny() bool { return b.missing > 0 && !b.breaks.noReclaimWait }

// awaitsWriters reports whether clients may buffer changes that this leader does not know.
func (b *reclaimBarrier) awaitsWriters() bool { return b.missingWriters > 0 && !b.breaks.noReclaimWait }

// wait runs retry after the next session has arrived.
func (b *reclaimBarrier) wait(retry func()) { b.waiting = append(b.waiting, retry) }

// sessionClaims collects the claims of a session until its last Reclaim frame.
type sessionClaims struct {
	leases []meta.Grant
	locks  []meta.FileLock
}

// claimCheck is a Prove in flight. A confined session is trusted only with the claims that
// this leader granted itself. For the others, the state must first confirm that the inodes
// are in its subtree.
type claimCheck struct {
	stream   *stream
	last     *meta.Reclaim
	inos     []meta.Ino   // ascending
	deferred []meta.Frame // arrived on the stream meanwhile
}

// reclaimer handles Reclaim frames.
type reclaimer struct {
	*env
	sessions  *sessionTable
	streams   *streamTable
	orphans   *orphanTracker
	replyAcks *replyAcks
	recalls   *recaller
	locks     *lockServer

	checks map[Token]*claimCheck
}

func (rc *reclaimer) onReclaim(st *stream, f *meta.Reclaim) {
	se := st.session
	for _, p := range f.Pins {
		se.pins.counts[p.Ino] += p.Count
	}
	se.claims.leases = append(se.claims.leases, f.Leases...)
	se.claims.locks = append(se.claims.locks, f.Locks...)
	if !f.Last || se.closing {
		return
	}
	inos := se.unverifiedClaims()
	if len(inos) == 0 {
		rc.finishReclaim(st, f)
		return
	}
	token := rc.tokens.beginRead()
	st.claimCheck = &claimCheck{stream: st, last: f, inos: inos}
	rc.checks[token] = st.claimCheck
	rc.emit(Prove{token, se.Drive, se.Subtree(), inos})
}

// unverifiedClaims returns, ascending, the inodes on which a confined session claims a lease
// or lock, and has neither according to this leader.
func (se *session) unverifiedClaims() []meta.Ino {
	if !se.confined() {
		return nil
	}
	var inos []meta.Ino
	for _, g := range se.claims.leases {
		if g.Kind > meta.LeaseNone && !se.hasLease(g.Ino) {
			inos = append(inos, g.Ino)
		}
	}
	for _, l := range se.claims.locks {
		if !se.hasLease(l.Ino) && len(se.drive.locks.table.OwnedOn(l.Ino, se.ID)) == 0 {
			inos = append(inos, l.Ino)
		}
	}
	slices.Sort(inos)
	return slices.Compact(inos)
}

// onProven accepts the claims that are in the session's subtree, and returns the frames that
// waited for the check.
func (rc *reclaimer) onProven(ev Proven) deferredFrames {
	check := rc.checks[ev.Token]
	if check == nil {
		return deferredFrames{} // from an earlier term
	}
	delete(rc.checks, ev.Token)
	defer rc.tokens.endRead(ev.Token)
	st, se := check.stream, check.stream.session
	if st.closed {
		return deferredFrames{} // the client reclaims again on its next stream
	}
	st.claimCheck = nil
	if ev.Err != nil || len(ev.Places) != len(check.inos) {
		text := fmt.Sprintf("cannot verify a session's reclaimed leases; it must reconnect: %v", ev.Err)
		rc.emit(Notice{Text: text, Session: se.ID})
		rc.streams.close(st)
		return deferredFrames{}
	}
	rejected := se.dropUnprovenClaims(check.inos, ev)
	rc.finishReclaim(st, check.last)
	if se.reclaimed {
		rc.recalls.recallWithoutWaiting(rejected)
	}
	return deferredFrames{st, check.deferred}
}

// dropUnprovenClaims removes the claims that the check did not confirm, and returns recalls
// for the leases among them. The session is not evicted, because a correct client can hold
// such a lease: on a file whose last name in the subtree it removed itself.
func (se *session) dropUnprovenClaims(checked []meta.Ino, ev Proven) (rejected []recallTarget) {
	// locate also reports whether the session is known to own the inode.
	locate := func(ino meta.Ino) (place state.Place, owned bool) {
		i, found := slices.BinarySearch(checked, ino)
		if !found {
			// This leader granted it, but an earlier release may have taken effect since.
			return state.Inside, se.hasLease(ino)
		}
		createdInLog := ev.Places[i] == state.Nowhere && se.mayCreateInode(ino)
		return ev.Places[i], createdInLog
	}
	se.claims.leases = slices.DeleteFunc(se.claims.leases, func(g meta.Grant) bool {
		place, owned := locate(g.Ino)
		// Only a leader that does not know the session's leases yet accepts others. While it
		// waits for them, an inode can change only under another session's write lease.
		inherited := place == state.Inside && !se.leasesKnown && !se.drive.changes.stampedSince(g.Ino, ev.Token)
		if owned || inherited {
			return false
		}
		if g.Kind > meta.LeaseNone {
			rejected = append(rejected, recallTarget{holder: se, ino: g.Ino, mode: meta.RecallRelease})
		}
		return true
	})
	se.claims.locks = slices.DeleteFunc(se.claims.locks, func(l meta.FileLock) bool {
		place, owned := locate(l.Ino)
		return !owned && place != state.Inside
	})
	return rejected
}

// finishReclaim installs all claims of a session, or evicts it if they conflict with those
// of another session. last is its final Reclaim frame.
func (rc *reclaimer) finishReclaim(st *stream, last *meta.Reclaim) {
	se := st.session
	if se.closing {
		return
	}
	rc.sessions.settleUntrustedClaims(se)
	claims := se.claims
	se.claims = sessionClaims{}
	if ino, ok := se.installLeases(claims.leases); !ok {
		rc.sessions.evict(se, fmt.Sprintf("it claims inode %d, which another session holds", ino))
		return
	}
	mayOverlap := func(other meta.SessionID) bool {
		holder := rc.sessions.byID[other]
		return se.untrusted || holder != nil && holder.untrusted
	}
	if !rc.locks.installLocks(se, claims.locks, mayOverlap) {
		rc.sessions.evict(se, "it claims a lock which another session holds")
		return
	}
	se.drive.credit.set(se, last.Held)
	rc.replyAcks.receive(st, se.ops.unwanted(last.Open))
	se.ops.recorded = nil
	se.reclaimed = true
	rc.orphans.reconcilePins(se)
	rc.recalls.resend(se)
	if se.dirCredit.returning {
		rc.send(st, &meta.Credited{Return: true})
	}
	se.drive.reclaims.arrive(se)
}

// installLeases replaces the session's leases with the claimed ones. If a new leader finds a
// claim in conflict with another session's lease, it returns that inode and installs nothing.
func (se *session) installLeases(claims []meta.Grant) (conflict meta.Ino, ok bool) {
	table := &se.drive.leases
	if len(claims) > 0 {
		se.Leases, se.drive.usesLeases = true, true
	}
	claimed := map[meta.Ino]meta.LeaseKind{}
	for i := range claims {
		g := &claims[i]
		others := table.kindOfOthers(g.Ino, se)
		if min(others, g.Kind) > meta.LeaseNone && max(others, g.Kind) == meta.LeaseWrite {
			if !se.leasesKnown {
				return g.Ino, false
			}
			// An Ack on the old stream took effect without the client knowing. The
			// leader's table is right.
			g.Kind = se.leaseKind(g.Ino)
			continue
		}
		if !se.mayWriteLocally() {
			g.Kind = min(g.Kind, meta.LeaseRead)
		}
		claimed[g.Ino] = max(claimed[g.Ino], g.Kind)
	}
	for ino := range se.leases.inodes { // the order does not matter
		se.lease(ino).draining = false // a Drain ends with its stream; resend repeats a pending one
		table.lower(se, ino, claimed[ino])
	}
	for _, g := range claims {
		if g.Kind > meta.LeaseNone {
			// The previous leader may have delegated the locks along with a write lease.
			table.raise(se, g.Ino, g.Kind).managesLocks = g.Kind == meta.LeaseWrite
		}
	}
	return 0, true
}
