package core

import (
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Server is the core of one group. It routes each event to the component that owns the
// affected state. It is not safe for concurrent use: the adapter serializes Step.
type Server struct {
	*env
	timer   timer
	leading bool
	term    uint64
	ended   *EndedTerm // see TakeEndedTerm
	components
}

// components hold the state of one leader term. Each may use only those that are listed
// before it, and none knows the Server.
type components struct {
	proposals   *proposer
	confirmer   *confirmer
	stateReader *stateReader
	sessions    *sessionTable
	watchers    *watchers
	streams     *streamTable
	orphans     *orphanTracker
	collector   *garbageCollector
	replyAcks   *replyAcks
	credits     *creditor
	quota       *quotaRetrier
	recalls     *recaller
	reads       *reader
	acquires    *acquirer
	locks       *lockServer
	mutations   *mutator
	barriers    *barrierKeeper
	inquiries   *inquirer
	lockLists   *lockLister
	logs        *logReceiver
	replays     *logReplayer
	relocations *relocator
	reclaims    *reclaimer
	lifecycle   *sessionLifecycle
	handover    *handover
}

// newComponents returns components without any state, except for the open streams.
func newComponents(e *env, streams map[StreamID]*stream) (c components) {
	c.proposals = &proposer{env: e, inFlight: map[Token][]proposal{}}
	c.confirmer = &confirmer{env: e}
	c.stateReader = newStateReader(e)
	c.sessions = newSessionTable(e, c.proposals)
	c.watchers = newWatchers(e, c.stateReader)
	c.streams = &streamTable{env: e, sessions: c.sessions, watchers: c.watchers, byID: streams}
	c.orphans = newOrphanTracker(e, c.proposals, c.stateReader, c.sessions)
	c.collector = &garbageCollector{env: e, proposals: c.proposals, orphans: c.orphans}
	c.replyAcks = &replyAcks{c.proposals, c.orphans}
	c.credits = &creditor{env: e, proposals: c.proposals, stateReader: c.stateReader, sessions: c.sessions, streams: c.streams}
	c.quota = &quotaRetrier{e, c.orphans, c.credits}
	c.recalls = &recaller{e, c.sessions, c.streams}
	c.reads = &reader{env: e, confirmer: c.confirmer, stateReader: c.stateReader, recalls: c.recalls}
	c.acquires = &acquirer{e, c.recalls, c.reads}
	c.locks = &lockServer{e, c.confirmer, c.recalls, c.reads}
	c.mutations = &mutator{
		env: e, proposals: c.proposals, sessions: c.sessions, watchers: c.watchers, streams: c.streams,
		collector: c.collector, credits: c.credits, quota: c.quota, recalls: c.recalls,
		stateReader: c.stateReader, awaitingTouchSet: map[Token]*mutation{},
	}
	c.relocations = &relocator{e, c.proposals, c.sessions, c.recalls}
	c.barriers = &barrierKeeper{e, c.proposals, c.sessions, c.collector, c.recalls, c.mutations}
	c.inquiries = &inquirer{env: e, proposals: c.proposals, sessions: c.sessions, recalls: c.recalls}
	c.lockLists = &lockLister{env: e, sessions: c.sessions}
	flow := logFlow{env: e, busyAt: map[meta.DriveID]map[meta.SessionID]Time{}}
	c.logs = &logReceiver{e, c.proposals, c.sessions, c.watchers, c.streams, c.collector, c.recalls, c.barriers, flow, map[Token]*nameResolution{}}
	c.replays = &logReplayer{env: e, sessions: c.sessions, streams: c.streams, logs: c.logs}
	c.reclaims = &reclaimer{
		env: e, sessions: c.sessions, streams: c.streams, orphans: c.orphans, replyAcks: c.replyAcks,
		recalls: c.recalls, locks: c.locks,
	}
	c.lifecycle = &sessionLifecycle{
		env: e, proposals: c.proposals, confirmer: c.confirmer, stateReader: c.stateReader, sessions: c.sessions,
		streams: c.streams, orphans: c.orphans, collector: c.collector, replyAcks: c.replyAcks,
		recalls: c.recalls, locks: c.locks, mutations: c.mutations,
	}
	c.handover = &handover{e, c.proposals, c.sessions, c.streams, c.orphans, c.collector, c.lifecycle, c.mutations, map[Token]func(bool){}}
	return c
}

// New returns a core that is not the leader and knows no leader.
func New(cfg Config) *Server {
	if cfg.TTL == 0 {
		cfg.TTL = 15e9
	}
	if cfg.LogBudget == 0 {
		cfg.LogBudget = defaultLogBudget
	}
	if cfg.MaxInFlight == 0 {
		cfg.MaxInFlight = 8
	}
	if cfg.Reclaim == 0 {
		cfg.Reclaim = 512
	}
	if cfg.MaxLeases == 0 {
		cfg.MaxLeases = 2 << 20
	}
	if cfg.BlanketAfter == 0 {
		cfg.BlanketAfter = 1024
	}
	if cfg.MaxGroupLeases == 0 {
		cfg.MaxGroupLeases = 2 << 20
	}
	e := &env{cfg: cfg, breaks: parseBreak(cfg.Break)}
	e.tokens.reset()
	return &Server{env: e, timer: timer{env: e}, components: newComponents(e, map[StreamID]*stream{})}
}

// reset discards the state of the leader term. Tokens and confirmation rounds keep
// counting, so that a late answer from an earlier term matches nothing.
func (s *Server) reset() {
	s.inquiries.fail(s.notLeader())
	s.lockLists.fail(s.notLeader())
	s.replays.fail(s.notLeader())
	old := s.components
	s.components = newComponents(s.env, old.streams.byID)
	s.confirmer.round = old.confirmer.round
	s.streams.leader = old.streams.leader
	s.tokens.reset()
	s.ready = nil
	s.timer.nextTick = 0
}

// Step handles one event and returns its effects, in order. The slice is valid until the
// next Step. now must not decrease.
func (s *Server) Step(now Time, ev Event) []Effect {
	s.timer.advance(now)
	s.effects = s.effects[:0]
	s.dispatch(ev)
	if s.leading {
		s.sessions.closeOverdue()
		s.watchers.expireNotices()
		s.reads.endTreeWaits()
		s.mutations.endLongAppends()
		s.mutations.endReaderWaits()
		s.recalls.enforceLeaseLimit()
		s.credits.writeOffOverdue()
		s.continueWaiting()
		s.recalls.enforceGroupLimit()
		s.inquiries.advance()
		s.lockLists.advance()
		s.replays.advance()
		s.collector.startDeferred()
		if s.clientsAreWaiting() {
			s.orphans.yield()
		}
		s.orphans.advance()
		s.orphans.sendUnlinkNotices()
		s.collector.proposeStep()
		s.proposals.flush(s.term, s.credits.stampReserved)
		s.timer.schedule(earliest(s.sessions.nextDeadline, earliest(s.collector.deferred.due, s.orphans.pauseEnd())))
		s.timer.schedule(s.mutations.readerWaitEnd())
	}
	return s.effects
}

// continueWaiting runs the continuations, claims and frames whose wait is over.
func (s *Server) continueWaiting() {
	for {
		s.ready.run()
		s.reclaims.advance()
		s.ready.run()
		st, f := s.streams.nextReleased()
		if st == nil {
			return
		}
		s.onFrame(st, f)
	}
}

// clientsAreWaiting reports whether a read or a commit for a client is in progress.
func (s *Server) clientsAreWaiting() bool {
	return len(s.confirmer.current) > 0 || s.tokens.anyReads() || s.proposals.hasClientItems()
}

func (s *Server) dispatch(ev Event) {
	switch ev := ev.(type) {
	case StreamOpened:
		s.streams.add(ev)
	case StreamClosed:
		if st := s.streams.byID[ev.Stream]; st != nil {
			s.streams.remove(st)
		}
	case StreamFrame:
		if st := s.streams.byID[ev.Stream]; st != nil {
			s.onFrame(st, ev.Frame)
		}
	case BecameLeader:
		s.becomeLeader(ev)
	case LostLeadership:
		s.loseLeadership(ev)
	case Confirmed:
		s.confirmer.onConfirmed(ev)
	case Applied:
		s.onApplied(ev)
	case ReadDone:
		s.stateReader.onReadDone(ev)
	case Touched:
		s.mutations.onTouched(ev)
	case Proven:
		s.reclaims.onProven(ev)
	case EnclosingFound:
		if d := s.sessions.drives[ev.Drive]; d != nil {
			d.reclaims.onEnclosingFound(ev)
		}
	case HeldLeases:
		s.reclaims.adopt(ev)
	case NamesResolved:
		s.logs.onNamesResolved(ev)
	case VersionCommitted:
		s.version = ev.Version
	case SessionRead:
		s.replay(s.lifecycle.onSessionRead(ev))
	case OrphansFound:
		s.orphans.onFound(ev.Orphans)
	case Submit:
		s.onSubmit(ev)
	case SubmitAll:
		s.onSubmitAll(ev)
	case GiveUp:
		if s.leadsIn(s.term, ev.Token) {
			s.handover.giveUp(ev)
		}
	case TakeOver:
		if s.leadsIn(ev.Term, ev.Token) {
			s.handover.takeOver(ev)
		}
	case ReplayLog:
		s.replays.onReplay(ev)
	case FindLocks:
		s.lockLists.start(ev)
		if !s.leading {
			s.lockLists.fail(s.notLeader())
		}
	case FindHotspots:
		s.sessions.findHotspots(ev)
	case FindUsers:
		s.inquiries.start(ev)
		if !s.leading {
			s.inquiries.fail(s.notLeader())
		}
	case AwaitTurn:
		if s.leading {
			s.barriers.reserve(ev)
		}
	case EndTurn:
		s.barriers.endReservation(ev)
	case Relocated:
		s.relocations.onRelocated(ev)
	case HoldProposals:
		s.proposals.held = ev.On
	case Tick:
		s.timer.nextTick = 0
	}
}

func (s *Server) becomeLeader(ev BecameLeader) {
	s.reset()
	s.leading, s.term, s.prover = true, ev.Term, newProver(ev.ProofKey, ev.Term)
	s.sessions.inherit(ev.Sessions)
	for _, se := range s.sessions.all {
		se.inheritedIn = ev.Term
	}
	s.orphans.inherit(ev.Orphans)
	for _, m := range ev.Merges {
		s.barriers.close(&m.BeginMerge)
	}
	s.collector.schedule()
}

func (s *Server) loseLeadership(ev LostLeadership) {
	if s.leading {
		s.ended = &EndedTerm{s.term, s.sessions.byID}
	}
	s.leading = false
	s.streams.leader = ev
	for _, p := range s.proposals.unfinished() {
		if p.submit != 0 { // its outcome is unknown
			s.emit(Submitted{p.submit, meta.Failed(s.notLeader())})
		}
	}
	s.watchers.answerMerges()
	s.streams.redirectAll()
	s.reset()
}

func (s *Server) notLeader() error {
	return errs.E("group", errs.NotLeader, "this server does not lead the group", nil).
		WithHint(s.streams.leader.Address)
}

// leadsIn answers a submission, unless this server leads in the term.
func (s *Server) leadsIn(term uint64, token Token) bool {
	if !s.leading || term != s.term {
		s.emit(Submitted{token, meta.Failed(s.notLeader())})
		return false
	}
	return true
}

func (s *Server) onSubmit(ev Submit) {
	if !s.leadsIn(s.term, ev.Token) {
		return
	}
	if op, ok := ev.Op.(*state.Relocate); ok {
		s.relocations.submit(ev.Token, op)
		return
	}
	s.barriers.submit(ev)
}

func (s *Server) onSubmitAll(ev SubmitAll) {
	if !s.leadsIn(s.term, ev.Token) {
		return
	}
	last := len(ev.Ops) - 1
	for _, op := range ev.Ops[:last] {
		s.proposals.addInternal(op)
	}
	s.onSubmit(Submit{Token: ev.Token, Op: ev.Ops[last]})
}

// onFrame routes one frame from a client.
func (s *Server) onFrame(st *stream, f meta.Frame) {
	if !s.leading {
		s.streams.redirect(st)
		return
	}
	switch f := f.(type) {
	case *meta.Open:
		s.lifecycle.onOpen(st, f)
		return
	case *meta.Resume:
		s.lifecycle.onResume(st, f)
		return
	}
	switch {
	case st.session == nil:
		s.lifecycle.onEarlyFrame(st, f)
	case st.held && f.FrameKind() != meta.FrameRenew:
		s.streams.postpone(st, f)
	case st.session.untrusted && st.holdsTooMuch():
		s.streams.evict(st, protocolError("the session holds or claims too many leases, pins and watches"))
	default:
		s.onSessionFrame(st, f)
	}
}

// replay handles frames that had to wait for a Welcome.
func (s *Server) replay(d deferredFrames) {
	for _, f := range d.frames {
		if !d.stream.closed {
			s.onFrame(d.stream, f)
		}
	}
}

func (s *Server) onSessionFrame(st *stream, f meta.Frame) {
	switch f := f.(type) {
	case *meta.OpFrame:
		st.session.activeAt = s.now
		s.onOp(st, f)
	case *meta.Log:
		st.session.activeAt = s.now
		s.logs.onLog(st, f)
	case *meta.Renew:
		s.recalls.onProgress(st.session, f.Progress)
		s.lifecycle.onRenew(st, f)
	case *meta.Ack:
		s.recalls.onAck(st, f)
	case *meta.Release:
		s.recalls.onRelease(st, f)
	case *meta.Credit:
		s.credits.onCredit(st, f)
	case *meta.CancelOp:
		s.locks.onCancelOp(st, f)
	case *meta.Reclaim:
		s.reclaims.onReclaim(st, f)
	case *meta.LeaseProofs:
		st.session.claims.addProofs(f)
	case *meta.Unpin:
		s.orphans.onUnpin(st.session, f)
	case *meta.Watch:
		s.watchers.onWatch(st, f)
	case *meta.LongAppend:
		s.mutations.onLongAppend(st.session, f)
	case *meta.TimeSlices:
		st.timeSlices = f
	case *meta.Upgraded:
		s.recalls.onUpgraded(st, f)
	case *meta.SizeSeen:
		s.watchers.onSizeSeen(st, f)
	case *meta.LockReport:
		s.lockLists.onReport(st, f)
	case *meta.UseReport:
		s.inquiries.onReport(st, f)
	case *meta.Close:
		s.sessions.close(st.session)
	default:
		s.streams.evict(st, protocolError(fmt.Sprintf("frame %d is not for a server, or not in use yet", f.FrameKind())))
	}
}

// onOp routes an operation. All but mutations first wait for a leadership confirmation
// (rule S3); a mutation gets its confirmation from being committed.
func (s *Server) onOp(st *stream, f *meta.OpFrame) {
	s.replyAcks.receive(st, f.Acked)
	if !f.Op.Kind().IsRead() {
		s.mutations.onMutation(st, f)
		return
	}
	r := &request{stream: st, se: st.session, id: f.ID, op: f.Op, afterSeq: f.After}
	var start func()
	switch op := f.Op.(type) {
	case *meta.SetLock, *meta.GetLock:
		start = s.locks.prepare(r)
	case *meta.Acquire:
		start = s.acquires.prepare(r, op)
	default:
		start = s.reads.prepare(r)
	}
	if s.streams.admitRequest(st) {
		s.confirmer.beforeReply(start)
	}
}

// onApplied routes the outcome of each item of an entry, in log order.
func (s *Server) onApplied(ev Applied) {
	batch, err := s.proposals.finish(ev)
	for i := range batch {
		if err != nil {
			s.proposalFailed(&batch[i], err)
		} else {
			s.proposalApplied(&batch[i], ev.Outcomes[i])
		}
	}
}

func (s *Server) proposalApplied(p *proposal, o meta.Outcome) {
	switch {
	case p.opener != nil:
		s.replay(s.lifecycle.openApplied(p, o))
	case p.item.Op != nil:
		s.mutations.opApplied(p, o)
	case p.item.Internal == nil && p.submit == 0:
		s.logs.logApplied(p, o)
	default:
		s.internalApplied(p, o)
	}
}

func (s *Server) internalApplied(p *proposal, o meta.Outcome) {
	var merged *drive
	switch op := p.item.Internal.(type) {
	case *state.CloseSession:
		if failedWith(&o, errs.Again) {
			s.replays.closeRefused(op.Session)
		} else {
			s.lifecycle.endSession(op.Session, errs.E("session", errs.Expired, "the session was closed", nil))
		}
	case *state.DropDrive:
		if o.Err == nil {
			s.lifecycle.driveDropped(op.Drive)
		}
	case *state.DeleteSnapshot:
		if o.Err == nil {
			s.lifecycle.driveDropped(op.Reader)
		}
	case *state.InitFork, *state.ExpireHistory, *state.Flatten, *state.DropShortcut:
		s.collector.deferExtents()
	case *state.BeginMerge:
		if o.Err != nil {
			s.barriers.open(op.Drive, op.ID)
		}
	case *state.AdvanceMerge:
		if o.Err == nil {
			merged = s.sessions.drives[op.Drive]
			s.credits.merged(op.Drive)
			s.barriers.open(op.Drive, op.ID)
		}
	case *state.Reclaim:
		s.collector.stepApplied(o)
	case *state.SetQuota:
		if o.Err == nil {
			s.credits.quotaSet(op)
		}
	case *state.SetDirQuota, *state.CompleteDirQuota:
		s.credits.dirQuotaSet(o)
	case *state.ReserveCredit:
		s.credits.reservedInDirectories(op.Session, p.credit, o)
	case *state.Measure:
		if p.credit != nil {
			s.credits.measured(p.credit, o)
		}
	case *state.AllocGroups:
		if p.credit != nil {
			s.credits.groupsAllocated(p.credit, o)
		}
	case *state.ResolveOrphans:
		s.collector.schedule()
		s.orphans.orphansResolved(op)
	case *state.UnpinOrphans:
		s.collector.schedule()
		s.orphans.unpinApplied(op)
	}
	if p.submit != 0 {
		s.barriers.proposalEnded(p.item.Internal)
		s.handover.proposalEnded(p.submit, o.Err == nil)
	}
	if merged != nil {
		s.watchers.announceMerge(merged, Submitted{p.submit, o})
	} else if p.submit != 0 {
		s.emit(Submitted{p.submit, o})
	}
}

// proposalFailed handles an item that may or may not have been committed. A client is
// redirected and sends it again on a new stream; exactly-once execution then gives the
// real outcome.
func (s *Server) proposalFailed(p *proposal, err error) {
	p.releaseLatches()
	switch {
	case p.submit != 0:
		s.emit(Submitted{p.submit, meta.Failed(err)})
		s.barriers.proposalFailed(p.item.Internal)
		s.handover.proposalEnded(p.submit, false)
	case p.opener != nil:
		if !p.opener.closed {
			s.streams.redirect(p.opener)
		}
	case p.item.Internal != nil:
		s.retryInternal(p)
	default:
		if se := s.sessions.byID[p.item.Session]; se != nil {
			delete(se.ops.inFlight, p.item.ID)
			se.log.inFlight -= len(p.item.Records)
			se.overdraft = unlimitedOverdraft() // the item may have carried its credit
			if se.stream != nil {
				s.streams.redirect(se.stream)
			}
		}
	}
}

// retryInternal arranges for a failed proposal of the core itself to be repeated.
func (s *Server) retryInternal(p *proposal) {
	switch op := p.item.Internal.(type) {
	case *state.CloseSession:
		if s.sessions.byID[op.Session] != nil {
			s.proposals.add(*p) // nothing else would trigger it: the session is already closing
		}
	case *state.AckReplies:
		if se := s.sessions.byID[op.Session]; se != nil {
			se.ops.acked = append(op.Ops, se.ops.acked...)
		}
	case *state.Reclaim:
		s.collector.stepFailed()
	case *state.ResolveOrphans:
		s.orphans.resolveFailed(op)
	case *state.UnpinOrphans, *state.AllocGroups, *state.AdvanceMerge:
		s.proposals.add(*p)
	case *state.Measure:
		s.credits.measured(p.credit, meta.Outcome{}) // grants no credit
	case *state.ReserveCredit:
		s.credits.reservedInDirectories(op.Session, p.credit, meta.Outcome{})
	}
}
