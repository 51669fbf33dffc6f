package core

import (
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const (
	// maxEarlyClaims bounds stream.earlyClaims. A client that has more must wait for Welcome.
	maxEarlyClaims = 1 << 24
	// maxCreateTries bounds the attempts to create the subtree of a new session. Others may
	// keep creating and removing the path, and a deleted drive looks like a missing path.
	maxCreateTries = 8
	// maxTokenSessions bounds the untrusted sessions of one token, since all other bounds are for each session.
	maxTokenSessions = 1024
)

// sessionLifecycle opens, resumes, renews and ends sessions.
type sessionLifecycle struct {
	*env
	proposals   *proposer
	confirmer   *confirmer
	stateReader *stateReader
	sessions    *sessionTable
	streams     *streamTable
	orphans     *orphanTracker
	collector   *garbageCollector
	replyAcks   *replyAcks
	recalls     *recaller
	locks       *lockServer
	mutations   *mutator

	leaving map[meta.DriveID]bool // their sessions are about to be parked: see handover
}

// greet accepts one Open or Resume on each stream.
func (l *sessionLifecycle) greet(st *stream) bool {
	if st.greeted {
		l.streams.evict(st, protocolError("a stream carries one session"))
		return false
	}
	st.greeted = true
	return true
}

// onOpen proposes a new session.
//
// An Open may ask to create the directories of its subtree, which changes the namespace and
// so must recall leases. It is first tried without creating anything. If the path is
// missing, it continues as a mutation: see createSubtree.
func (l *sessionLifecycle) onOpen(st *stream, f *meta.Open) {
	if max(len(f.Capability.Path), len(f.Capability.Token), len(f.Client.Dir), len(f.Client.Host)) > meta.MaxPath {
		l.streams.evict(st, errs.E("session.open", errs.NameTooLong, "a path or name in the request is too long", nil))
		return
	}
	if l.greet(st) {
		l.proposeOpen(st, f)
	}
}

func (l *sessionLifecycle) proposeOpen(st *stream, f *meta.Open) {
	if st.closed {
		return
	}
	if d := l.sessions.drives[f.Capability.Drive]; d != nil && d.barrier.isClosed() {
		d.barrier.wait(func() { l.proposeOpen(st, f) })
		return
	}
	if f.Leases {
		l.sessions.drive(f.Capability.Drive).usesLeases = true
	}
	op := &state.OpenSession{Open: *f}
	p := proposal{item: state.Item{Internal: op}, opener: st}
	d := l.sessions.drives[f.Capability.Drive]
	if f.CreatePath && f.Capability.Mode != meta.ReadOnly && d != nil && d.usesLeases {
		op.Open.CreatePath, p.createTries = false, maxCreateTries
	}
	if !takesLeasesInSubtree(f) {
		l.proposals.add(p)
		return
	}
	p.mutation = &mutation{se: &session{drive: d}, intent: state.Intent{Drive: d.id}, awaitsMoves: true}
	p.mutation.propose = func() { l.proposals.add(p) }
	l.mutations.start(p.mutation)
}

func (l *sessionLifecycle) openApplied(p *proposal, o meta.Outcome) deferredFrames {
	p.releaseLatches()
	open := &p.item.Internal.(*state.OpenSession).Open
	res, ok := o.Result.(*meta.SessionResult)
	if !ok {
		l.openRefused(p, open, o.Err)
		return deferredFrames{}
	}
	se := l.sessions.byID[res.Session]
	if se == nil {
		se = l.sessions.add(state.Session{
			ID: res.Session, Epoch: res.Epoch, Nonce: open.Nonce, Client: open.Client, Leases: open.Leases,
			Drive: open.Capability.Drive, Root: res.Root.Ino, Path: open.Capability.Path, Mode: open.Capability.Mode,
			Token: open.Capability.Facts,
		})
	}
	// A client that sends Open has never used the session, even if an earlier leader opened
	// it and the Welcome was lost. So it has nothing to reclaim.
	se.reclaimed = true
	se.Leases = se.Leases || open.Leases
	se.drive.usesLeases = se.drive.usesLeases || se.Leases
	se.drive.reclaims.arrive(se)
	if se.Leases && !se.holdsDrive() {
		l.recalls.recallDriveLease(se.drive)
	}
	l.recalls.recallBlanketIfShared(se.drive)
	if (p.opener.keyless || se.untrusted) && se.drive.sessionsOf(se.Token.ID) > maxTokenSessions {
		l.sessions.close(se)
		if !p.opener.closed {
			text := fmt.Sprintf("the token already has %d sessions; unmount some, or create another token", maxTokenSessions)
			l.streams.evict(p.opener, errs.E("session.open", errs.Busy, text, nil))
		}
	}
	if p.opener.closed {
		return deferredFrames{}
	}
	return l.welcome(p.opener, se, res, false)
}

func (l *sessionLifecycle) openRefused(p *proposal, open *meta.Open, err *errs.Error) {
	// errs.Again means that another session has created the first missing name meanwhile.
	missing := err != nil && (err.Kind == errs.NotExist || err.Kind == errs.Again)
	d := l.sessions.drives[open.Capability.Drive]
	if missing && p.createTries > 0 && d != nil && !p.opener.closed {
		l.createSubtree(d, p.opener, *open, p.createTries-1)
		return
	}
	l.sessions.forgetDriveIfUnused(open.Capability.Drive)
	if !p.opener.closed {
		l.refuse(p.opener, err)
	}
}

// refuse answers an Open or Resume. While a drive is between two groups, its client tries again.
func (l *sessionLifecycle) refuse(st *stream, err error) {
	if errs.Is(err, errs.Unavailable) {
		l.streams.redirect(st)
	} else {
		l.streams.evict(st, err)
	}
}

// createSubtree latches the first missing name of a session's path, recalls the leases on
// it, and proposes an OpenSession that creates the path from there.
func (l *sessionLifecycle) createSubtree(d *drive, st *stream, open meta.Open, triesLeft int) {
	// The session does not exist yet. A placeholder without leases stands in for it.
	m := &mutation{se: &session{drive: d}, intent: state.Intent{Drive: d.id, Path: open.Capability.Path}}
	m.awaitsMoves = takesLeasesInSubtree(&open)
	m.propose = func() {
		if st.closed {
			m.release(false)
			return
		}
		op := &state.OpenSession{Open: open}
		if len(m.touched.Names) > 0 { // otherwise the path exists by now
			op.Open.CreatePath, op.First = true, m.touched.Names[0]
		}
		l.proposals.add(proposal{item: state.Item{Internal: op}, mutation: m, opener: st, createTries: triesLeft})
	}
	l.mutations.start(m)
}

func (l *sessionLifecycle) onResume(st *stream, f *meta.Resume) {
	if !l.greet(st) {
		return
	}
	st.resumes = f.Session
	l.confirmer.after(func() {
		if !st.closed {
			l.stateReader.readSession(st, f)
		}
	})
}

// onEarlyFrame handles a frame that arrives before Welcome, which only Reclaim may do.
func (l *sessionLifecycle) onEarlyFrame(st *stream, f meta.Frame) {
	r, ok := f.(*meta.Reclaim)
	if !ok || !st.greeted || st.earlyClaims+len(r.Pins)+len(r.Leases) > maxEarlyClaims {
		l.streams.evict(st, protocolError("received a frame before the session was open"))
		return
	}
	st.early = append(st.early, r)
	st.earlyClaims += len(r.Pins) + len(r.Leases)
}

// onSessionRead finishes a Resume.
func (l *sessionLifecycle) onSessionRead(ev SessionRead) deferredFrames {
	st := l.stateReader.finishSessionRead(ev.Token)
	if st == nil || st.closed {
		return deferredFrames{}
	}
	if se := l.sessions.byID[st.resumes]; se != nil && errs.Is(ev.Err, errs.Stale) {
		// The client opens a session for the new directory when it hears of the end.
		l.sessions.closeBecause(se, "session ended: its directory was removed and created again")
		se.lateStreams = append(se.lateStreams, st)
		return deferredFrames{}
	}
	if ev.Err != nil {
		l.refuse(st, ev.Err)
		return deferredFrames{}
	}
	id := ev.Result.Session
	switch se := l.sessions.byID[id]; {
	case se == nil:
		l.streams.evict(st, errs.E("session.resume", errs.Expired, fmt.Sprintf("session %d has ended", id), nil))
	case se.closing:
		// Wait until the end is committed. A client that is told of it assumes that its
		// unanswered operations were never executed.
		se.lateStreams = append(se.lateStreams, st)
	default:
		se.prepareReclaim(ev)
		ev.Result.LastLogSeq = se.LastLogSeq
		return l.welcome(st, se, ev.Result, true)
	}
	return deferredFrames{}
}

// prepareReclaim discards what the client is about to declare again on its new stream, and
// takes over what the state has recorded for the session.
func (se *session) prepareReclaim(ev SessionRead) {
	se.reclaimed = false
	se.claims = sessionClaims{}
	se.pins.counts = map[meta.Ino]uint32{}
	se.logAppliedTo(ev.Result.LastLogSeq)
	// Records from the old stream are still being committed. The client sends them again
	// and does not reclaim the pins of the inodes that they create, so those must stay.
	for _, created := range se.log.creates {
		se.pins.counts[created.ino]++
	}
	se.addGroups(ev.Groups...)
	se.ops.recorded = se.ops.recorded[:0]
	for _, reply := range ev.Replies {
		se.ops.recorded = append(se.ops.recorded, reply.ID)
		se.ops.executed[reply.ID] = true
		if reply.Ino != 0 {
			se.pins.addReply(reply.ID, reply.Ino)
		}
	}
}

// welcome attaches a stream to a session, and returns the frames that arrived early.
func (l *sessionLifecycle) welcome(st *stream, se *session, res *meta.SessionResult, resumed bool) deferredFrames {
	if l.leaving[se.Drive] {
		l.streams.redirect(st)
		return deferredFrames{}
	}
	if old := se.stream; old != nil && old != st {
		l.streams.close(old)
	}
	se.stream, st.session = st, se
	se.untrusted, se.keepsProofs = st.keyless || se.Token.Untrusted(), st.keepsProofs
	if st.keepsProofs {
		l.send(st, &meta.LeaseProofs{})
	}
	se.deadline = l.now + l.sessionLifetime()
	l.send(st, &meta.Welcome{
		Session: se.ID, Epoch: se.Epoch, Root: res.Root, LastLogSeq: res.LastLogSeq,
		TTLMillis: uint32(l.cfg.TTL / 1e6), Resumed: resumed, Grant: se.blockGrant(),
	})
	early := st.early
	st.early, st.earlyClaims = nil, 0
	return deferredFrames{st, early}
}

// onRenew extends a session, and with it all its leases, once leadership is confirmed.
func (l *sessionLifecycle) onRenew(st *stream, f *meta.Renew) {
	if !l.streams.admitRequest(st) {
		return
	}
	l.confirmer.beforeReply(func() {
		if st.closed {
			return
		}
		st.unanswered--
		st.session.deadline = l.now + l.sessionLifetime()
		l.replyAcks.flush(st.session)
		l.send(st, &meta.Renewed{Seq: f.Seq, Grant: st.session.blockGrant()})
		l.offerBlanket(st)
	})
}

// driveDropped ends the sessions of a deleted drive.
func (l *sessionLifecycle) driveDropped(id meta.DriveID) {
	for _, se := range slices.Clone(l.sessions.all) {
		if se.Drive == id {
			l.endSession(se.ID, errs.E("session", errs.Expired, "the drive was deleted", nil))
		}
	}
	l.collector.deferExtents()
}

// endSession is called when the end of a session has been applied. It releases everything
// that the session held, and wakes all work that waited for the session.
func (l *sessionLifecycle) endSession(id meta.SessionID, reason error) {
	se := l.sessions.byID[id]
	if se == nil {
		return
	}
	se.closing = true
	if se.stream != nil {
		l.streams.evict(se.stream, reason)
	}
	for _, st := range se.lateStreams {
		if !st.closed {
			l.streams.evict(st, reason)
		}
	}
	d := se.drive
	d.credit.set(se, meta.Room{})
	se.ended = true
	d.leases.dropSession(se)
	l.locks.dropSession(se)
	d.changes.recordAll()
	l.sessions.remove(se)
	se.recalls.abandon(&l.ready)
	se.log.wakeAll(&l.ready)
	d.reclaims.arrive(se)
	l.orphans.dropSession(id)
	l.collector.deferExtents()
}
