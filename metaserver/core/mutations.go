package core

import (
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// A synchronous mutation may be proposed only when no other session caches anything that it
// changes (rule S1). It goes through these steps:
//
//  1. start finds out what it touches, from its description or by reading the state.
//  2. It latches those names and inodes, so that no new leases are granted on them.
//  3. recallAndPropose recalls the other sessions' leases and waits.
//  4. If the names may refer to other inodes by now, it reads the state again and repeats
//     these steps. Otherwise it is proposed.
//  5. opApplied releases the latches and sends the reply.

// mutation is a change of the namespace between its arrival and its application.
type mutation struct {
	se       *session
	intent   state.Intent // without Op, it opens a session and creates Path, if that is set
	item     state.Item   // set if there is an Op
	afterSeq uint64       // it builds on the session's log up to this record
	propose  func()       // proposes it, after the recalls

	touched TouchSet
	latches latchSet

	// awaitsMoves is set if it opens a session that takes leases in a subtree: see directorymoves.go.
	awaitsMoves bool

	ignoresSharedPages bool // the drive does not have that setting
	readersDeadline    Time // see readersWait; 0 before the first wait

	// readToken is the token of the last ReadTouched, or 0 if there was none. With
	// subtreeCheckOnly, that read only confirmed that the operation stays in the session's
	// subtree, and touched comes from the description.
	readToken        Token
	subtreeCheckOnly bool
	readSeq          uint64 // that read has seen the session's log at least up to this record

	// recalled lists the recalls since the latches were taken. Some modes leave the holder a
	// read lease, which would otherwise be recalled again and again.
	recalled []recalledKey
	// blocked are the sessions that a rename moves a directory away from: see blockGrants.
	blocked []*session
}

type recalledKey struct {
	holder *session
	key    latchKey
}

// release frees everything that the mutation holds. changed says whether it may have been
// applied.
func (m *mutation) release(changed bool) {
	m.releaseLatches(changed)
	m.se.drive.tokens.endRead(m.readToken)
	m.readToken = 0
}

// releaseLatches is release, but the last ReadTouched stays usable.
func (m *mutation) releaseLatches(changed bool) {
	d := m.se.drive
	d.latches.release(&m.latches, changed)
	for _, se := range m.blocked {
		se.grantBlocks--
		d.changes.recordAll() // reads in flight may have seen inodes that are outside now
	}
	m.blocked, m.recalled = nil, nil
}

// needsLookup reports whether the mutation touches inodes that only the state can name:
// those that lose a name, and the existing file that a Make may open. A Make does not change
// that file, so it matters only if another session may have unflushed changes to it.
func (m *mutation) needsLookup() bool {
	if m.intent.Op == nil {
		return m.intent.Path != ""
	}
	if create, ok := m.intent.Op.(*meta.Make); ok {
		return !create.Excl && m.se.drive.leases.hasOtherHolders(m.se)
	}
	return meta.Describe(m.intent.Op).Access == meta.RemovesNames
}

// needsTouchSet is needsLookup, but is also true while unknown leases may exist.
func (m *mutation) needsTouchSet() bool { return m.needsLookup() || m.se.drive.reclaims.awaitsAny() }

// touchSetIsStale reports whether the state must be read, or read again, before the
// mutation can rely on touched.
func (m *mutation) touchSetIsStale() bool {
	if (m.readToken == 0 || m.subtreeCheckOnly) && m.needsLookup() {
		return true
	}
	d := m.se.drive
	if m.readToken == 0 || d.breaks.noRecheck {
		return false
	}
	nameChanged := func(n state.NameKey) bool { return d.changes.nameChangedSince(n.Dir, n.Name, m.readToken) }
	// An inode that has changed may have left the subtree. nameChanged covers the directories.
	mayHaveMoved := func(ino meta.Ino) bool { return d.changes.changedItselfSince(ino, m.readToken) }
	return d.changes.all >= m.readToken || slices.ContainsFunc(m.touched.Names, nameChanged) ||
		m.se.confined() && slices.ContainsFunc(m.touched.Inos, mayHaveMoved)
}

// awaitsMissing is reclaimBarrier.delays for everything that the mutation touches (rule S5).
func (m *mutation) awaitsMissing(set *TouchSet, retry func()) bool {
	b := &m.se.drive.reclaims
	if m.awaitsMoves && b.delays(m.se, []meta.Ino{meta.RootIno}, meta.LeaseRead, retry) {
		return true
	}
	return b.delaysDeparture(set.Left, retry) || b.delays(m.se, slices.Concat(set.Dirs, set.Inos), meta.LeaseWrite, retry)
}

// blockGrants stops grants to the sessions from whose subtree a rename removes a directory.
// They must hold no lease below that directory when the rename is applied.
func (m *mutation) blockGrants() {
	if len(m.touched.Left) == 0 {
		return
	}
	for _, se := range m.se.drive.sessions {
		if se != m.se && slices.Contains(m.touched.Left, se.Subtree()) && !slices.Contains(m.blocked, se) {
			m.blocked = append(m.blocked, se)
			se.grantBlocks++
		}
	}
}

// planRecalls returns the leases of other sessions that still conflict with the mutation.
// Its own session needs no recall: the client drops its cache before it sends the operation.
func (m *mutation) planRecalls() []recallTarget {
	d := m.se.drive
	if !d.leases.hasOtherHolders(m.se) {
		return nil
	}
	targets := m.recallsOfMoves()
	// Finding the leases below a moved directory would need a walk. Such renames are rare,
	// so the blocked sessions give up all their leases.
	for _, se := range m.blocked {
		for _, ino := range slices.Sorted(maps.Keys(se.leases.inodes)) {
			targets = append(targets, recallTarget{holder: se, ino: ino, mode: meta.RecallRelease})
		}
	}
	add := func(key latchKey, mode meta.RecallMode, names []string) {
		endsAccess := slices.Contains(m.touched.Inos, key.ino) && !d.breaks.keepAccess
		endsAbsence := d.leases.absent[key] > 0 && !d.breaks.keepAbsence
		for _, l := range d.leases.on(key.ino) {
			if l.accessOnly && !endsAccess && !(endsAbsence && l.holder.leases.coversAbsenceOf(key)) {
				continue
			}
			done := l.possibleKind() != meta.LeaseWrite &&
				(meta.OnlyReads(m.intent.Op, key.ino) || slices.Contains(m.recalled, recalledKey{l.holder, key}))
			if l.holder == m.se || done || slices.Contains(m.blocked, l.holder) {
				continue
			}
			m.recalled = append(m.recalled, recalledKey{l.holder, key})
			target := recallTarget{holder: l.holder, ino: key.ino, mode: mode, names: names}
			if l.isEasyToRelease() && d.contention.isContended(key.ino) {
				// Otherwise every change would ask each holder again.
				target.mode, target.names = meta.RecallRelease, nil
			}
			targets = append(targets, target)
		}
	}
	for _, n := range m.touched.Names {
		add(latchKey{n.Dir, n.Name}, meta.RecallNames, []string{n.Name})
	}
	for _, dir := range m.touched.Dirs {
		if !slices.ContainsFunc(m.touched.Names, func(n state.NameKey) bool { return n.Dir == dir }) {
			add(latchKey{ino: dir}, meta.RecallAttr, nil)
		}
	}
	onlyAttrs := meta.Describe(m.intent.Op).Access == meta.ChangesAttributes
	for _, ino := range m.touched.Inos {
		mode := meta.RecallRelease
		if onlyAttrs || meta.OnlyReads(m.intent.Op, ino) {
			mode = meta.RecallAttr // the holder may keep the content
		}
		add(latchKey{ino: ino}, mode, nil)
	}
	return targets
}

// mutator takes synchronous mutations from their arrival to their reply.
type mutator struct {
	*env
	proposals *proposer
	sessions  *sessionTable
	watchers  *watchers
	streams   *streamTable
	collector *garbageCollector
	credits   *creditor
	quota     *quotaRetrier
	recalls   *recaller

	stateReader      *stateReader
	awaitingTouchSet map[Token]*mutation
	longAppends      []*longAppend
	gates            []*appendGate
	awaitingReaders  []*mutation // see sharedpages.go
}

func (mu *mutator) onMutation(st *stream, f *meta.OpFrame) {
	se := st.session
	if se.ops.inFlight[f.ID] || st.answered[f.ID] {
		return // repeated after a reconnection; the first one gets the reply
	}
	if len(se.ops.inFlight) >= meta.OpWindow {
		mu.streams.evict(st, protocolError("more operations in flight than the window allows"))
		return
	}
	item := state.Item{Session: se.ID, Epoch: se.Epoch, ID: f.ID, After: f.After, Op: f.Op}
	if itemSize(&item) > maxItemSize {
		mu.streams.evict(st, itemTooLarge())
		return
	}
	item.Acked, se.ops.acked = se.ops.acked, nil
	se.ops.inFlight[f.ID] = true
	// A repetition changes nothing, because the state answers it with the recorded reply.
	if !se.drive.usesLeases && !se.drive.barrier.isClosed() || se.ops.executed[f.ID] {
		mu.proposals.add(proposal{item: item})
		return
	}
	m := &mutation{
		se: se, item: item, afterSeq: min(f.After, se.log.received),
		intent: state.Intent{Drive: se.Drive, Subtree: se.Subtree(), Op: f.Op},
	}
	m.propose = func() {
		for _, dir := range m.touched.Dirs {
			se.drive.contention.recordChange(dir, true, se)
		}
		for _, ino := range m.touched.Inos {
			if !meta.OnlyReads(f.Op, ino) {
				se.drive.contention.recordChange(ino, false, se)
			}
		}
		mu.proposals.add(proposal{item: m.item, mutation: m})
	}
	se.unlessReserved(f.Op, func() { mu.start(m) })
}

// start begins or restarts a mutation that holds no latches.
func (mu *mutator) start(m *mutation) {
	switch {
	case m.se.ended:
		m.release(false)
	case m.se.drive.barrier.isClosed():
		m.se.drive.barrier.wait(func() { mu.start(m) })
	case m.needsTouchSet() || m.se.confined():
		mu.readTouchSet(m)
	default:
		m.touched = state.DeclaredBy(m.intent.Op)
		mu.takeLatches(m, m.latchSpecs())
	}
}

func (mu *mutator) restart(m *mutation) {
	m.release(false)
	mu.start(m)
}

func (mu *mutator) takeLatches(m *mutation, specs []latchSpec) {
	if len(specs) == 1 && m.isPiece() {
		mu.latchPiece(m, specs[0].latchKey)
		return
	}
	m.latches = latchSet{owner: m.se, specs: specs, onAcquired: func() { mu.recallAndPropose(m) }}
	m.se.drive.latches.acquire(&m.latches)
}

// readTouchSet asks the state what the mutation touches, once the log records that it
// builds on are applied. A mere subtree check does not wait for those: see refuseOutside.
func (mu *mutator) readTouchSet(m *mutation) {
	m.subtreeCheckOnly = m.se.confined() && !m.needsTouchSet()
	seq := m.afterSeq
	if m.subtreeCheckOnly {
		seq = 0
	}
	m.se.afterLogApplied(seq, func() {
		if m.se.ended {
			m.release(false)
			return
		}
		mu.tokens.endRead(m.readToken)
		m.readToken, m.readSeq = mu.tokens.beginRead(), m.se.LastLogSeq
		mu.awaitingTouchSet[m.readToken] = m
		mu.stats.Looks++
		mu.emit(ReadTouched{m.readToken, m.intent})
	})
}

func (mu *mutator) onTouched(ev Touched) {
	m := mu.awaitingTouchSet[ev.Token]
	if m == nil {
		return // from an earlier term
	}
	delete(mu.awaitingTouchSet, ev.Token)
	if m.se.ended || m.se.drive.barrier.overlapped(ev.Token) {
		mu.restart(m)
		return
	}
	if m.se.confined() && (errs.Is(ev.Err, errs.Access) || errs.Is(ev.Err, errs.Stale)) {
		mu.refuseOutside(m)
		return
	}
	set := ev.Set
	if ev.Err != nil || m.subtreeCheckOnly {
		set = state.DeclaredBy(m.intent.Op)
	}
	if m.se.drive.reclaims.awaitsAny() && m.awaitsMissing(&set, func() { mu.start(m) }) {
		m.release(false)
		return
	}
	m.touched = set
	specs := m.latchSpecs()
	if m.latches.covers(specs) {
		mu.recallAndPropose(m)
		return
	}
	// Adding latches could violate the locking order, so all are taken again.
	m.releaseLatches(false)
	mu.takeLatches(m, specs)
}

// refuseOutside ends a mutation that refers to an inode outside its session's subtree,
// without any recall. The refusal goes through the Raft log, like every outcome.
func (mu *mutator) refuseOutside(m *mutation) {
	m.release(false)
	if m.afterSeq > m.readSeq { // the read may have missed the log record that creates the inode
		m.se.afterLogApplied(m.afterSeq, func() { mu.start(m) })
		return
	}
	m.item.Outside = true
	mu.proposals.add(proposal{item: m.item})
}

// recallAndPropose runs with all latches held. It runs again after each wait, until the
// TouchSet is current and no conflicting lease is left.
func (mu *mutator) recallAndPropose(m *mutation) {
	if m.se.ended || m.se.drive.barrier.isClosed() {
		mu.restart(m)
		return
	}
	if m.touchSetIsStale() {
		mu.readTouchSet(m)
		return
	}
	if mu.awaitsSharedPages(m) {
		return
	}
	m.blockGrants()
	switch targets := m.planRecalls(); {
	case len(targets) == 0:
		m.propose()
	case mu.breaks.noWait:
		mu.recalls.recallWithoutWaiting(targets)
		m.propose()
	default:
		mu.recalls.recall(targets, func() { mu.recallAndPropose(m) })
	}
}

// opApplied releases the latches of an applied mutation and sends its reply.
func (mu *mutator) opApplied(p *proposal, o meta.Outcome) {
	id, op := p.item.ID, p.item.Op
	mu.collector.deferAfter(op)
	if p.mutation != nil && o.Err == nil { // a rename may have moved a quota below their roots
		mu.credits.recallReserved(p.mutation.blocked)
	}
	p.releaseLatches()
	se := mu.sessions.byID[p.item.Session]
	if se == nil {
		return
	}
	delete(se.ops.inFlight, id)
	repeated := se.ops.executed[id]
	if failedWith(&o, errs.Again) {
		// It was not executed. The client retries until garbage collection has freed
		// space, or other sessions have returned their credit.
		mu.collector.expedite()
		if dir := tree.FullDirectory(o.Err); dir != 0 {
			mu.credits.recallDirectory(se.drive, dir)
		} else if p.item.Reserved != (meta.Room{}) {
			mu.credits.recallCredit(se.drive)
		}
	} else {
		se.ops.executed[id] = true
	}
	if failedWith(&o, errs.Expired) {
		return // the session's end precedes it in the Raft log; endSession tells the client
	}
	if e, ok := o.Result.(*meta.EntryResult); ok {
		se.pins.addReply(id, e.Attr.Ino)
		if op.Kind() == meta.KindLink && !repeated {
			mu.collector.orphans.onLinked(inodeKey{se.Drive, e.Attr.Ino})
		}
	}
	if o.Err == nil {
		mu.watchers.announce(se, op, false)
	}
	o = mu.quota.retryIfDeletesPending(se, op, o)
	if se.stream == nil {
		return
	}
	se.stream.answered[id] = true
	var grants []meta.Grant
	switch {
	case o.Err != nil:
	case repeated: // a recorded reply may be stale, so it grants nothing
		grants = invalidationsOfRecordedReply(se, op, &o)
	case p.mutation != nil:
		grants = appendInvalidations(grantsOfMutation(se, op, &o), se, p.mutation.touched.Inos)
	}
	mu.sendReply(se.stream, id, o, grants)
}

func failedWith(o *meta.Outcome, kind errs.Kind) bool { return o.Err != nil && o.Err.Kind == kind }
