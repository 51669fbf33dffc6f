package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A session is missing from the start of a term until the leader knows its leases. Work waits
// only for the missing sessions that could hold a conflicting lease (rule S5). Those are the sessions
// whose subtree contains the inode, and for a read only the writable ones. For example, a dead
// mount of /b delays nothing in /a, unless a file has links in both.
//
// A missing session gets no lease. So an inode that was outside its subtree at any time in
// this term is not leased to it, and the state has to be asked only once for each inode.
//
// A session that takes no leases, such as that of an MCP connection, can still hold file locks.
// Only lock requests wait for such a session.

// FindEnclosing asks the applied state which of the subtrees at Roots contain each inode. Inos
// ascend. Answer: EnclosingFound.
type FindEnclosing struct {
	Token       Token
	Drive       meta.DriveID
	Roots, Inos []meta.Ino
}

// EnclosingFound answers FindEnclosing with the roots of each inode.
type EnclosingFound struct {
	Token Token
	Drive meta.DriveID
	Roots [][]meta.Ino
	Err   error
}

func (FindEnclosing) effect() {}
func (EnclosingFound) event() {}

// conflicts reports whether two sessions cannot hold these leases on one inode.
func conflicts(a, b meta.LeaseKind) bool {
	return min(a, b) > meta.LeaseNone && max(a, b) == meta.LeaseWrite
}

// strongestLease returns the strongest lease that the session's mode allows.
func (se *session) strongestLease() meta.LeaseKind {
	if se.Mode == meta.ReadWrite {
		return meta.LeaseWrite
	}
	return meta.LeaseRead
}

// completeClaims returns the check of a missing session that has sent all its claims, or nil.
func (se *session) completeClaims() *claimCheck {
	if st := se.stream; st != nil && st.claimCheck != nil && st.claimCheck.isComplete() {
		return st.claimCheck
	}
	return nil
}

// possibleLeases has the strongest lease that some sessions could hold in each of their
// subtrees. The root 0 stands for the whole drive.
type possibleLeases map[meta.Ino]meta.LeaseKind

func (p possibleLeases) add(se *session) {
	p[se.Subtree()] = max(p[se.Subtree()], se.strongestLease())
}

// reclaimBarrier delays work on a drive while missing sessions could hold conflicting leases.
type reclaimBarrier struct {
	*env
	drive     meta.DriveID
	missing   sessionList
	replaying int // missing sessions that will never reclaim: see logReplayer
	waiting   []func()

	missingLocks sessionList // the sessions with locksUnknown, which are not in missing

	enclosing map[meta.Ino][]meta.Ino // the roots of the missing sessions that contain an inode
	lookups   map[Token]func(EnclosingFound)
}

// expect registers a session that a new leader has found in the state.
func (b *reclaimBarrier) expect(se *session) {
	if se.Leases {
		se.leasesKnown = false
		b.missing.insert(se)
	} else {
		se.locksUnknown = true
		b.missingLocks.insert(se)
	}
	b.enclosing = map[meta.Ino][]meta.Ino{}
}

// isAwaited reports whether the session may hold leases or locks that this leader does not know.
func (se *session) isAwaited() bool { return !se.leasesKnown || se.locksUnknown }

// arrive notes that a session's leases and locks are known, or that it has ended.
func (b *reclaimBarrier) arrive(se *session) {
	switch {
	case se.locksUnknown:
		se.locksUnknown = false
		b.missingLocks.remove(se)
	case !se.leasesKnown:
		se.leasesKnown = true
		b.missing.remove(se)
		if se.replaying {
			b.replaying--
		}
	default:
		return
	}
	if len(b.missing)+len(b.missingLocks) == 0 {
		b.enclosing = nil
	}
	b.retryWaiting()
}

func (b *reclaimBarrier) retryWaiting() {
	for _, retry := range b.waiting {
		b.ready.push(retry)
	}
	b.waiting = nil
}

// wait runs retry when more is known about the missing sessions.
func (b *reclaimBarrier) wait(retry func()) { b.waiting = append(b.waiting, retry) }

// awaitsAny reports whether leases may exist that this leader does not know.
func (b *reclaimBarrier) awaitsAny() bool { return len(b.missing) > 0 && !b.breaks.noReclaimWait }

// awaitsWriters reports whether clients may buffer changes that this leader does not know.
func (b *reclaimBarrier) awaitsWriters() bool {
	return b.awaitsAny() && slices.ContainsFunc(b.missing, func(se *session) bool { return se.Mode == meta.ReadWrite })
}

// verdict says whether a missing session could hold a conflicting lease.
type verdict uint8

const (
	unleased  verdict = iota
	unlocated         // that depends on where the inode is
	mayBeLeased
)

// judge considers a read (LeaseRead) or a change (LeaseWrite) of an inode by se.
func (b *reclaimBarrier) judge(se *session, ino meta.Ino, kind meta.LeaseKind) (v verdict) {
	if len(b.missing) == 0 || se.leaseKind(ino) == meta.LeaseWrite {
		return unleased
	}
	roots, located := b.enclosing[ino]
	for _, other := range b.missing {
		switch claims := other.completeClaims(); {
		case !conflicts(kind, other.strongestLease()):
		case claims != nil:
			if conflicts(kind, claims.claimOn(ino)) {
				return mayBeLeased
			}
		case !other.confined() || slices.Contains(roots, other.Subtree()) && !b.breaks.anySubtree:
			return mayBeLeased
		case !located:
			v = unlocated
		}
	}
	return v
}

// allowsGrant reports whether se may get a lease without waiting for a missing session.
func (b *reclaimBarrier) allowsGrant(se *session, ino meta.Ino, kind meta.LeaseKind) bool {
	return b.judge(se, ino, kind) == unleased || b.breaks.grantBeforeReclaims
}

// mayBeContested reports whether a lease must get no new proof. Claims are installed without waiting for a session
// whose log is being replayed, but that session can still resume at the next leader, and must then win against a false claim.
func (b *reclaimBarrier) mayBeContested(g meta.Grant) bool {
	return b.replaying > 0 && b.judge(new(session), g.Ino, g.Kind) != unleased
}

// delays reports whether se must wait before it reads or changes the inodes. If so, retry runs later.
func (b *reclaimBarrier) delays(se *session, inos []meta.Ino, kind meta.LeaseKind, retry func()) bool {
	if !b.awaitsAny() {
		return false
	}
	var unknown []meta.Ino
	for _, ino := range inos {
		switch b.judge(se, ino, kind) {
		case mayBeLeased:
			b.wait(retry)
			return true
		case unlocated:
			unknown = append(unknown, ino)
		}
	}
	if len(unknown) == 0 {
		return false
	}
	slices.Sort(unknown)
	b.locate(slices.Compact(unknown), retry)
	return true
}

// locate adds the inodes, which ascend, to enclosing. Then retry runs.
func (b *reclaimBarrier) locate(inos []meta.Ino, retry func()) {
	known := b.enclosing // the answer says nothing about sessions that are expected later
	b.findEnclosing(inos, func(enclosing [][]meta.Ino) {
		for i, ino := range inos {
			known[ino] = enclosing[i]
		}
		b.ready.push(retry)
	})
}

// awaitsLocks reports whether file locks may exist that this leader does not know.
func (b *reclaimBarrier) awaitsLocks() bool {
	return len(b.missing)+len(b.missingLocks) > 0 && !b.breaks.noReclaimWait
}

// delaysLock is delays for a lock request. The requester's own write lease does not help,
// because other sessions keep their locks without a lease.
func (b *reclaimBarrier) delaysLock(ino meta.Ino, retry func()) bool {
	roots, located := b.enclosing[ino]
	mayHoldLock := func(se *session) bool { return !se.confined() || slices.Contains(roots, se.Subtree()) }
	switch {
	case slices.ContainsFunc(b.missingLocks, mayHoldLock):
		b.wait(retry)
	case len(b.missingLocks) > 0 && !located:
		b.locate([]meta.Ino{ino}, retry)
	default:
		return b.delays(new(session), []meta.Ino{ino}, meta.LeaseWrite, retry)
	}
	return true
}

// delaysDeparture is delays for a rename that takes a directory out of the subtrees at roots.
// All leases of their sessions must be known, because the rename recalls them.
func (b *reclaimBarrier) delaysDeparture(roots []meta.Ino, retry func()) bool {
	if !b.awaitsAny() || !slices.ContainsFunc(b.missing, func(se *session) bool { return slices.Contains(roots, se.Subtree()) }) {
		return false
	}
	b.wait(retry)
	return true
}

// findEnclosing passes the roots of the missing sessions that contain each inode to done. If the
// state cannot tell, every root counts.
func (b *reclaimBarrier) findEnclosing(inos []meta.Ino, done func([][]meta.Ino)) {
	var roots []meta.Ino
	for _, se := range slices.Concat(b.missing, b.missingLocks) {
		if se.confined() {
			roots = append(roots, se.Subtree())
		}
	}
	token := b.tokens.next()
	b.lookups[token] = func(ev EnclosingFound) {
		if ev.Err != nil || len(ev.Roots) != len(inos) {
			ev.Roots = slices.Repeat([][]meta.Ino{roots}, len(inos))
		}
		done(ev.Roots)
	}
	b.emit(FindEnclosing{token, b.drive, roots, inos})
}

func (b *reclaimBarrier) onEnclosingFound(ev EnclosingFound) {
	if done := b.lookups[ev.Token]; done != nil { // else from an earlier term
		delete(b.lookups, ev.Token)
		done(ev)
	}
}

// decidableChecks returns the complete checks whose claims no absent session could contradict, and
// as rivals those of the remaining checks that could.
func (b *reclaimBarrier) decidableChecks() (decidable, rivals []*claimCheck) {
	absent := possibleLeases{}
	for _, se := range b.missing {
		if se.completeClaims() == nil && !se.replaying {
			absent.add(se)
		}
	}
	for _, se := range b.missing {
		switch c := se.completeClaims(); {
		case c == nil:
		case c.couldConflict(absent):
			rivals = append(rivals, c)
		default:
			decidable = append(decidable, c)
		}
	}
	return decidable, slices.DeleteFunc(rivals, func(rival *claimCheck) bool {
		leases := possibleLeases{}
		leases.add(rival.stream.session)
		return !slices.ContainsFunc(decidable, func(c *claimCheck) bool { return c.couldConflict(leases) })
	})
}

// AbsentSessions lists the sessions that have not told this leader their leases and locks. With onlyAwaited, it
// leaves out the drives on which nothing waits.
func (s *Server) AbsentSessions(onlyAwaited bool) (ids []meta.SessionID) {
	hasClaimed := func(se *session) bool { return se.completeClaims() != nil }
	for _, se := range s.sessions.all {
		b := &se.drive.reclaims
		if se.isAwaited() && !hasClaimed(se) && (!onlyAwaited || len(b.waiting) > 0 || slices.ContainsFunc(b.missing, hasClaimed)) {
			ids = append(ids, se.ID)
		}
	}
	return ids
}
