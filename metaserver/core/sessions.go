package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// drive is the leader's in-memory state for one drive.
type drive struct {
	*env
	id       meta.DriveID
	sessions sessionList

	// usesLeases is set once a session that accepts leases has been seen in this term.
	// Until then no lease can exist, so operations take no latches and record no changes.
	usesLeases bool

	changes    changeLog
	latches    latchTable
	leases     leaseTable
	contention contention
	downgrades downgradeTable
	reclaims   reclaimBarrier
	barrier    driveBarrier
	credit     creditLedger
	locks      fileLocks
}

// sessionsOf counts the sessions of a token.
func (d *drive) sessionsOf(token meta.TokenID) (n int) {
	for _, se := range d.sessions {
		if se.Token.ID == token {
			n++
		}
	}
	return n
}

// sessionTable owns the sessions and their drives, and closes sessions that miss a deadline.
type sessionTable struct {
	*env
	proposals *proposer

	byID   map[meta.SessionID]*session
	all    sessionList
	drives map[meta.DriveID]*drive

	overLeaseLimit  []*session // filled by the lease tables, emptied by enforceLeaseLimit
	leaseCount      int        // of all drives; kept by the lease tables
	trimmingGroup   bool       // see enforceGroupLimit
	nextGroupTrim   Time       // when enforceGroupLimit may look for a quiet session again
	reclaimDeadline Time       // for sessions from earlier terms to reclaim their leases

	// nextDeadline is a lower bound on all deadlines of sessions and recalls, or 0 if there
	// are none. Extending a deadline does not update it; closeOverdue does.
	nextDeadline Time
}

func newSessionTable(e *env, proposals *proposer) *sessionTable {
	return &sessionTable{
		env: e, proposals: proposals, byID: map[meta.SessionID]*session{}, drives: map[meta.DriveID]*drive{},
	}
}

// drive returns the state of a drive, which it creates if necessary.
func (t *sessionTable) drive(id meta.DriveID) *drive {
	if d := t.drives[id]; d != nil {
		return d
	}
	d := &drive{env: t.env, id: id}
	d.changes = changeLog{tokens: &t.tokens, stamps: map[latchKey]changeStamps{}}
	d.latches = latchTable{env: t.env, changes: &d.changes, byKey: map[latchKey]*latch{}}
	d.leases = leaseTable{
		env: t.env, changes: &d.changes, overLimit: &t.overLeaseLimit, groupCount: &t.leaseCount,
		inodes: map[meta.Ino]*leasedInode{}, absent: map[latchKey]int{},
	}
	d.downgrades = downgradeTable{}
	d.contention = contention{env: t.env, inodes: map[meta.Ino]*inodeActivity{}}
	d.reclaims = reclaimBarrier{env: t.env, drive: id, lookups: map[Token]func(EnclosingFound){}}
	d.locks = newFileLocks()
	t.drives[id] = d
	return d
}

// forgetDriveIfUnused discards the state of a drive that has no sessions.
func (t *sessionTable) forgetDriveIfUnused(id meta.DriveID) {
	if d := t.drives[id]; d != nil && len(d.sessions) == 0 && !d.barrier.isActive() && len(d.reclaims.lookups)+len(d.latches.byKey) == 0 {
		delete(t.drives, id)
	}
}

// inherit adds the sessions that a new leader finds in the state. Each gets a full
// lifetime, because the previous leader may have renewed it just before.
func (t *sessionTable) inherit(records []state.Session) {
	t.reclaimDeadline = t.now + 2*t.sessionLifetime()
	for _, record := range records {
		se := t.add(record)
		se.overdraft = unlimitedOverdraft()
		se.drive.reclaims.expect(se)
	}
}

func (t *sessionTable) add(record state.Session) *session {
	d := t.drive(record.Drive)
	se := newSession(record, d, t.now+t.sessionLifetime())
	t.byID[se.ID] = se
	t.all.insert(se)
	d.sessions.insert(se)
	d.usesLeases = d.usesLeases || se.Leases
	t.watchDeadline(se.deadline)
	return se
}

func (t *sessionTable) remove(se *session) {
	delete(t.byID, se.ID)
	t.all.remove(se)
	se.drive.sessions.remove(se)
	t.forgetDriveIfUnused(se.Drive)
}

// watchDeadline makes sure that closeOverdue checks the sessions at the given time.
func (t *sessionTable) watchDeadline(at Time) { t.nextDeadline = earliest(t.nextDeadline, at) }

// closeOverdue closes the sessions that were not renewed in time. It also evicts those that
// block others, even if they are renewed: by neither acknowledging a recall nor reporting
// progress for one TTL (rule S1), or by not reclaiming their leases (rule S5).
func (t *sessionTable) closeOverdue() {
	if t.nextDeadline == 0 || t.now < t.nextDeadline {
		return
	}
	t.nextDeadline = 0
	for _, se := range t.all {
		if !se.closing {
			t.checkDeadlines(se)
		}
	}
}

func (t *sessionTable) checkDeadlines(se *session) {
	if t.now >= se.deadline {
		t.closeBecause(se, "session expired: not renewed within its TTL")
		return
	}
	if at := se.recalls.ackDeadline(); at != 0 {
		if t.now >= at {
			t.evict(se, "a recall was not answered within the session TTL")
			return
		}
		t.watchDeadline(at)
	}
	if se.isAwaited() {
		if t.now >= t.reclaimDeadline && (se.stream == nil || se.stream.claimCheck == nil) {
			t.evict(se, "it did not reclaim its leases from the new leader")
			return
		}
		t.watchDeadline(max(t.reclaimDeadline, t.now+t.responseGrace()))
	}
	t.watchDeadline(se.deadline)
}

// close proposes the end of a session. The session keeps its leases until that is applied:
// see sessionLifecycle.endSession.
func (t *sessionTable) close(se *session) {
	if !se.closing {
		se.closing = true
		t.proposals.addInternal(&state.CloseSession{Session: se.ID})
	}
}

// closeBecause is close with a message for the server's log.
func (t *sessionTable) closeBecause(se *session, reason string) {
	if !se.closing {
		t.emit(Notice{Text: reason, Session: se.ID})
		t.close(se)
	}
}

// evict closes a session that has broken the lease protocol.
func (t *sessionTable) evict(se *session, reason string) {
	t.stats.Evictions++
	t.closeBecause(se, "session evicted: "+reason)
}
