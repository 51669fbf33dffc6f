package core

import (
	"fmt"
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Leases, locks, pins and credit exist only in the leader's memory. After every Resume, the
// client therefore claims all that it holds in Reclaim frames. A new leader rebuilds its
// tables from these claims, and until then waits for the sessions that could hold a lease (rule S5).

// sessionClaims collects the claims of a session until they are installed.
type sessionClaims struct {
	leases     []meta.Grant
	locks      []meta.FileLock
	proofs     map[meta.Ino]meta.LeaseProof
	localLocks []meta.Ino
	rejected   []meta.Grant // were in leases
	blanket    bool         // the blanket lease is claimed, and is not in leases
}

func (c *sessionClaims) addProofs(f *meta.LeaseProofs) {
	if c.proofs == nil {
		c.proofs = map[meta.Ino]meta.LeaseProof{}
	}
	for _, p := range f.Proofs {
		c.proofs[p.Ino] = p
	}
	c.localLocks = append(c.localLocks, f.LocalLocks...)
}

// reject drops claims of leases. The session is not evicted for them, because a correct client
// can make such a claim. They are recalled instead, and records that need them are refused.
func (c *sessionClaims) reject(isFalse func(meta.Grant) bool) {
	c.leases = slices.DeleteFunc(c.leases, func(g meta.Grant) bool {
		drop := g.Kind == meta.LeaseNone || isFalse(g)
		if drop && g.Kind > meta.LeaseNone {
			c.rejected = append(c.rejected, g)
		}
		return drop
	})
}

// claimCheck holds the stream of a confined or untrusted session until its claims can be
// judged. For those that this leader did not grant, the state must confirm that the inodes exist
// and are in its subtree. An untrusted session also waits for its log, and at a new leader for
// the claims of all sessions that could contradict its own.
type claimCheck struct {
	stream *stream
	last   *meta.Reclaim
	token  Token
	inos   []meta.Ino    // ascending
	places []state.Place // of inos, once the state has answered

	// bySubtree has the strongest lease that the session claims in the subtree of each session that
	// was missing. It is nil until the state has answered.
	bySubtree map[meta.Ino]meta.LeaseKind
	strongest meta.LeaseKind
	byInode   map[meta.Ino]meta.LeaseKind // see claimOn
}

// claimOn returns the lease that the session claims on an inode. A lock counts as a read lease.
func (c *claimCheck) claimOn(ino meta.Ino) meta.LeaseKind {
	if c.byInode == nil {
		claims := &c.stream.session.claims
		c.byInode = make(map[meta.Ino]meta.LeaseKind, len(claims.leases))
		for _, l := range claims.locks {
			c.byInode[l.Ino] = meta.LeaseRead
		}
		for _, g := range claims.leases {
			c.byInode[g.Ino] = max(c.byInode[g.Ino], g.Kind)
		}
	}
	if place, _ := c.locate(ino); place == state.Outside {
		return meta.LeaseNone // such a claim will be dropped
	}
	if c.stream.session.claims.blanket {
		return max(c.byInode[ino], meta.LeaseRead)
	}
	return c.byInode[ino]
}

// couldConflict reports whether the claims could conflict with those of other sessions.
func (c *claimCheck) couldConflict(others possibleLeases) bool {
	if conflicts(c.strongest, others[0]) {
		return true
	}
	if c.bySubtree == nil {
		return slices.ContainsFunc(slices.Collect(maps.Values(others)), func(kind meta.LeaseKind) bool { return conflicts(c.strongest, kind) })
	}
	for root, kind := range c.bySubtree { // the order does not matter
		if conflicts(kind, others[root]) {
			return true
		}
	}
	return false
}

// isComplete reports whether the check waits for nothing but other sessions.
func (c *claimCheck) isComplete() bool {
	se := c.stream.session
	return len(c.places) == len(c.inos) && !se.closing && (!se.untrusted || se.log.inFlight == 0)
}

// awaitsOthers reports whether the claims must be compared with those of other sessions.
func (c *claimCheck) awaitsOthers() bool {
	se := c.stream.session
	return se.untrusted && !se.leasesKnown && len(se.claims.leases) > 0 && !se.drive.breaks.settleAtOnce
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

	checks []*claimCheck // oldest first
}

func (rc *reclaimer) onReclaim(st *stream, f *meta.Reclaim) {
	se := st.session
	for _, p := range f.Pins {
		se.pins.counts[p.Ino] += p.Count
	}
	for _, g := range f.Leases {
		if g.Ino == meta.WholeDrive { // it ends with its stream
			continue
		}
		if g.Ino == meta.EveryInode {
			se.claims.blanket = true
			continue
		}
		if g.Kind == meta.LeaseWrite {
			se.upgrade(g.Ino)
		}
		se.claims.leases = append(se.claims.leases, g)
	}
	se.claims.locks = append(se.claims.locks, f.Locks...)
	if !f.Last { // on a slow link, renewals and reports of progress wait behind a long list
		se.deadline = rc.now + rc.sessionLifetime()
		for _, r := range se.recalls.pending {
			rc.recalls.extend(se, r)
		}
		return
	}
	if se.closing || rc.refusesBlanketClaim(st) {
		return
	}
	if !se.confined() && !se.untrusted {
		rc.finishReclaim(st, f)
		return
	}
	check := &claimCheck{stream: st, last: f, token: rc.tokens.beginRead(), inos: se.unverifiedClaims()}
	st.claimCheck, st.held, rc.checks = check, true, append(rc.checks, check)
	if len(check.inos) > 0 {
		rc.emit(Prove{check.token, se.Drive, se.Root, check.inos})
	}
	if check.awaitsOthers() {
		check.findSubtrees()
	}
}

// findSubtrees sets strongest, and bySubtree if another missing session has only a subtree.
func (c *claimCheck) findSubtrees() {
	se := c.stream.session
	for _, g := range se.claims.leases {
		c.strongest = max(c.strongest, g.Kind)
	}
	if !slices.ContainsFunc(se.drive.reclaims.missing, func(other *session) bool { return other != se && other.confined() }) {
		return
	}
	se.drive.reclaims.findEnclosing(c.inos, func(enclosing [][]meta.Ino) {
		if c.stream.claimCheck != c || c.stream.closed {
			return
		}
		c.bySubtree = map[meta.Ino]meta.LeaseKind{}
		for _, g := range se.claims.leases {
			if i, found := slices.BinarySearch(c.inos, g.Ino); found {
				for _, root := range enclosing[i] {
					c.bySubtree[root] = max(c.bySubtree[root], g.Kind)
				}
			}
		}
	})
}

func (rc *reclaimer) onProven(ev Proven) {
	i := slices.IndexFunc(rc.checks, func(c *claimCheck) bool { return c.token == ev.Token })
	if i < 0 {
		return // from an earlier term, or of a closed stream
	}
	check := rc.checks[i]
	check.places = ev.Places
	if st := check.stream; !st.closed && (ev.Err != nil || len(ev.Places) != len(check.inos)) {
		text := fmt.Sprintf("cannot verify a session's reclaimed leases; it must reconnect: %v", ev.Err)
		rc.emit(Notice{Text: text, Session: st.session.ID})
		rc.streams.close(st)
	} else if !st.closed {
		st.session.drive.reclaims.retryWaiting() // its claims now show what the session does not hold
	}
}

// advance installs the claims whose checks are over.
func (rc *reclaimer) advance() {
	for len(rc.checks) > 0 {
		batch, rivals := rc.takeCompleteChecks()
		if len(batch) == 0 {
			return
		}
		var contenders []*session
		for _, c := range slices.Concat(batch, rivals) {
			se := c.stream.session
			se.dropUnverifiedClaims(c)
			if se.untrusted && !se.leasesKnown {
				contenders = append(contenders, se)
			}
		}
		dropFalseClaims(contenders)
		for _, c := range batch {
			rc.tokens.endRead(c.token)
			c.stream.claimCheck = nil
			rc.streams.release(c.stream)
			rc.finishReclaim(c.stream, c.last)
		}
	}
}

// takeCompleteChecks removes one check that is over, or those of a drive that no absent session could
// contradict. rivals are checks that go on waiting, but whose claims must be compared with the batch.
func (rc *reclaimer) takeCompleteChecks() (batch, rivals []*claimCheck) {
	rc.checks = slices.DeleteFunc(rc.checks, func(c *claimCheck) bool {
		if c.stream.closed { // the client reclaims again on its next stream
			rc.tokens.endRead(c.token)
		}
		return c.stream.closed
	})
	if i := slices.IndexFunc(rc.checks, func(c *claimCheck) bool { return c.isComplete() && !c.awaitsOthers() }); i >= 0 {
		batch = append(batch, rc.checks[i])
	}
	seen := map[*drive]bool{}
	for i := 0; i < len(rc.checks) && batch == nil; i++ {
		if d := rc.checks[i].stream.session.drive; !seen[d] {
			seen[d] = true
			batch, rivals = d.reclaims.decidableChecks()
		}
	}
	rc.checks = slices.DeleteFunc(rc.checks, func(c *claimCheck) bool { return slices.Contains(batch, c) })
	return batch, rivals
}

// finishReclaim installs all claims of a session, or evicts it if they conflict with those
// of another trusted one. last is its final Reclaim frame.
func (rc *reclaimer) finishReclaim(st *stream, last *meta.Reclaim) {
	se := st.session
	if se.closing {
		return
	}
	var newlyProven []meta.Grant
	if se.untrusted && st.keepsProofs {
		newlyProven = slices.DeleteFunc(slices.Clone(se.claims.leases), func(g meta.Grant) bool { return se.orderOf(g).compare(unproven) > 0 })
	}
	claims := se.claims
	se.claims = sessionClaims{}
	if claims.blanket {
		claims.leases = append(claims.leases, blanketLease)
	} else if se.hasBlanket() {
		se.leases.noBlanketUntil = rc.now + blanketPauseTTLs*rc.cfg.TTL
	}
	if ino, ok := se.installLeases(claims.leases); !ok {
		rc.sessions.evict(se, fmt.Sprintf("it claims inode %d, which another session holds", ino))
		return
	}
	for _, ino := range claims.localLocks {
		if l := se.lease(ino); l != nil && l.kind == meta.LeaseWrite {
			l.grantsLocks = true
		}
	}
	// A lock has no proof. But it is advisory, so a liar gains nothing by holding one beside its owner.
	mayOverlap := func(other meta.SessionID) bool {
		holder := rc.sessions.byID[other]
		return se.untrusted || holder != nil && holder.untrusted
	}
	if se.untrusted && len(claims.locks) > maxLocks || !rc.locks.installLocks(se, claims.locks, mayOverlap) {
		rc.sessions.evict(se, "it claims too many locks, or one that another session holds")
		return
	}
	se.drive.credit.set(se, se.reportedCredit(last.Held))
	rc.replyAcks.receive(st, se.ops.unwanted(last.Open))
	se.ops.recorded, se.log.names = nil, nil
	se.reclaimed = true
	rc.sendProofs(st, newlyProven)
	if claims.blanket {
		rc.send(st, &meta.Blanket{})
	}
	rc.orphans.reconcilePins(se)
	rc.recalls.resend(se)
	rc.recalls.recallBlanketIfShared(se.drive) // a mount may have opened its session during the check
	if se.dirCredit.returning || se.creditDue != 0 {
		rc.send(st, &meta.Credited{Return: true})
	}
	se.drive.reclaims.arrive(se)
	var rejected []recallTarget
	for _, g := range claims.rejected {
		rejected = append(rejected, recallTarget{holder: se, ino: g.Ino, mode: meta.RecallRelease})
	}
	rc.recalls.recallWithoutWaiting(rejected)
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
		if conflicts(others, g.Kind) {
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
