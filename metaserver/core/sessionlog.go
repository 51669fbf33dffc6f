package core

import (
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A client executes operations locally under its write leases, and later sends them as the
// numbered records of its session's log. This is not the Raft log: each batch of records
// becomes one item of a Raft entry. Records need no latches and no recalls, because no other
// session holds a lease on anything that they touch.

// sessionLog is the leader's view of one session's log. Session.LastLogSeq is the last
// record that has been applied.
type sessionLog struct {
	received uint64         // the last record that has arrived
	creates  []loggedCreate // inodes of records that have not been applied, ascending
	names    []loggedName   // the same for the names that an untrusted session has changed
	inFlight int            // records that have been proposed, and have no outcome yet
	refused  bool           // a record
	waiters  []logWaiter

	// lastRemoval is the changeLog stamp of the last record that removed a name. Records do
	// not say which inode lost it, so older reads of this session are stale for all inodes
	// on which it has the write lease.
	lastRemoval Token
}

type loggedCreate struct {
	seq uint64
	ino meta.Ino
}

type logWaiter struct {
	seq  uint64
	then func()
}

// wakeAll wakes the waiters of a session that has ended.
func (l *sessionLog) wakeAll(ready *readyQueue) {
	for _, w := range l.waiters {
		ready.push(w.then)
	}
	l.waiters = nil
}

// afterLogApplied runs fn when the session's log has been applied up to seq, or the session
// has ended. If that is already so, fn runs at once.
func (se *session) afterLogApplied(seq uint64, fn func()) {
	if seq <= se.LastLogSeq || se.ended {
		fn()
		return
	}
	se.log.waiters = append(se.log.waiters, logWaiter{seq, fn})
}

// logAppliedTo advances the session's log and wakes the work that waited for it.
func (se *session) logAppliedTo(seq uint64) {
	if seq <= se.LastLogSeq {
		return
	}
	se.LastLogSeq = seq
	l := &se.log
	l.received = max(l.received, seq)
	for len(l.creates) > 0 && l.creates[0].seq <= seq {
		l.creates = l.creates[1:]
	}
	for len(l.names) > 0 && l.names[0].seq <= seq {
		l.names = l.names[1:]
	}
	l.waiters = slices.DeleteFunc(l.waiters, func(w logWaiter) bool {
		if w.seq <= seq {
			se.drive.ready.push(w.then)
		}
		return w.seq <= seq
	})
}

// restrictLog limits the lease against which the session's future records are checked.
func (se *session) restrictLog(ino meta.Ino, kind meta.LeaseKind) {
	if l := se.lease(ino); l != nil {
		l.logKind = min(l.logKind, kind)
	}
}

// admitRecord checks that the session has write leases on everything that a record declares,
// and gives it the write lease on an inode that the record creates. If the record is not
// allowed, it returns the offending inode. named are the inodes of the names that it removes, if known.
func (se *session) admitRecord(op meta.Op, named []meta.Ino) (denied meta.Ino, ok bool) {
	desc := meta.Describe(op)
	if !desc.Delegable {
		return meta.RootIno, false
	}
	if !se.leasesKnown { // a replay: see recallInTheWay
		return 0, true
	}
	mayChange := func(ino meta.Ino) bool {
		se.upgrade(ino)
		l := se.lease(ino)
		// A replay may have records from before an Ack, which takes effect only after them.
		return l != nil && (l.logKind == meta.LeaseWrite || se.replaying && l.kind == meta.LeaseWrite)
	}
	for _, n := range desc.Names {
		if !mayChange(n.Dir) {
			return n.Dir, false
		}
	}
	for _, ino := range desc.Inodes {
		if !mayChange(ino) {
			return ino, false
		}
	}
	d := se.drive
	for _, ino := range named {
		if ino != 0 && !mayChange(ino) && !d.breaks.uncheckedNames {
			return ino, false
		}
	}
	for _, n := range desc.Names {
		d.contention.recordChange(n.Dir, true, se)
	}
	if create, ok := op.(*meta.Make); ok {
		ino := create.Ino
		if ino == 0 || !se.mayCreateInode(ino) || d.leases.kindOfOthers(ino, se) != meta.LeaseNone {
			return ino, false
		}
		d.leases.raise(se, ino, meta.LeaseWrite).managesLocks = true // no other session knows the inode
	}
	return 0, true
}

// recordLogChanges adds applied records to the changeLog. This matters only for the
// session's own reads: no other session can be granted anything that they changed.
func (se *session) recordLogChanges(records []meta.LogRecord) {
	d := se.drive
	if !d.tokens.anyReads() {
		return
	}
	for _, record := range records {
		desc := meta.Describe(record.Op)
		if desc.Access == meta.RemovesNames {
			se.log.lastRemoval = d.tokens.last
		}
		if create, ok := record.Op.(*meta.Make); ok {
			d.changes.record(latchKey{ino: create.Ino})
		}
		for _, n := range desc.Names {
			d.changes.record(latchKey{n.Dir, n.Name})
			d.changes.recordEntries(n.Dir)
		}
		for _, ino := range desc.Inodes {
			d.changes.record(latchKey{ino: ino})
		}
	}
}

// logReceiver checks, proposes and acknowledges the sessions' log records.
type logReceiver struct {
	*env
	proposals *proposer
	sessions  *sessionTable
	watchers  *watchers
	streams   *streamTable
	collector *garbageCollector
	recalls   *recaller
	barriers  *barrierKeeper
	flow      logFlow

	resolutions map[Token]*nameResolution
}

// onLog checks the form of a batch of records.
func (lr *logReceiver) onLog(st *stream, f *meta.Log) {
	switch se := st.session; {
	case itemSize(&state.Item{Records: f.Records}) > maxItemSize:
		lr.streams.evict(st, itemTooLarge())
	case !se.Leases || !se.reclaimed || se.untrusted && !se.mayWriteLocally():
		lr.streams.evict(st, protocolError("received a log from a session that holds no leases"))
	case se.closing || se.untrusted && len(f.Records) == 0:
	case f.First == 0 || f.First > se.log.received+1:
		lr.streams.evict(st, protocolError(fmt.Sprintf("log record %d came after %d", f.First, se.log.received)))
	case se.untrusted:
		lr.resolveNames(st, f)
	default:
		lr.propose(st, f, nil)
	}
}

// propose proposes a batch of records. The session leases and pins the inodes that they create
// from now on, because other sessions can find them as soon as the batch is applied. names is
// nil for a trusted session.
func (lr *logReceiver) propose(st *stream, f *meta.Log, names *nameResolution) {
	se := st.session
	if se.closing && !st.replays || !se.leasesKnown && lr.recallInTheWay(se, f, names) {
		return
	}
	check := &state.LogCheck{Credit: se.overdraft.granted, MaxOverdraft: se.overdraft.max}
	for i, record := range f.Records {
		seq := f.First + uint64(i)
		var named []meta.Ino
		if names != nil {
			named = names.advance(se, seq, record.Op)
			check.Named = append(check.Named, named...)
		}
		if seq <= se.LastLogSeq {
			continue // sent again, and already applied
		}
		if ino, ok := se.admitRecord(record.Op, named); !ok {
			se.log.refused = true
			lr.sessions.evict(se, fmt.Sprintf("log record %d changes inode %d without the right to", seq, ino))
			return
		}
		if create, ok := record.Op.(*meta.Make); ok && seq > se.log.received && !lr.breaks.logNoPin {
			se.pins.counts[create.Ino]++ // for the entry that the client has given its kernel (rule S6)
			se.log.creates = append(se.log.creates, loggedCreate{seq, create.Ino})
		}
	}
	if n := len(f.Records); n > 0 {
		se.log.received = max(se.log.received, f.First+uint64(n)-1)
	}
	item := state.Item{Session: se.ID, Epoch: se.Epoch, First: f.First, Records: st.confirmForgotten(f.Records)}
	if se.untrusted && lr.checksLogs() {
		item.Check, se.overdraft.granted = check, meta.Room{}
	}
	lr.proposals.add(proposal{item: item})
	se.log.inFlight += len(f.Records)
	if st.replays {
		return
	}
	if se.untrusted && se.log.inFlight >= maxRecordsInFlight {
		st.held, st.awaitsLog = true, true
	}
	lr.flow.update(st)
	lr.barriers.recallCreated(se, f.Records)
}

// logApplied acknowledges a batch of records, or evicts the session if one was refused.
func (lr *logReceiver) logApplied(p *proposal, o meta.Outcome) {
	records := p.item.Records
	for _, record := range records {
		lr.collector.deferAfter(record.Op)
		if record.Forgotten != 0 { // a large file leaves its extents to the queue
			lr.collector.deferExtents()
		}
	}
	se := lr.sessions.byID[p.item.Session]
	if se == nil {
		return
	}
	se.log.inFlight -= len(records)
	if st := se.stream; st != nil && st.awaitsLog && se.log.inFlight < maxRecordsInFlight {
		st.awaitsLog = false
		lr.streams.release(st)
	}
	if failedWith(&o, errs.Invalid) && p.item.First > se.LastLogSeq+1 {
		// There is a gap, because the proposal of an earlier batch failed. That failure
		// closes the stream, and the client sends both batches again.
		return
	}
	ack := &meta.LogAck{}
	if o.Err != nil {
		ack.Refused, ack.Err = true, o.Err
		se.log.refused = o.Err.Kind != errs.NotLeader
		lr.sessions.closeBecause(se, "session evicted: its log was refused: "+o.Err.Error())
	} else if res, ok := o.Result.(*meta.SessionResult); ok {
		ack.Seq = res.LastLogSeq
		se.recordLogChanges(records)
		for i, record := range records {
			if link, ok := record.Op.(*meta.Link); ok && p.item.First+uint64(i) > se.LastLogSeq {
				lr.collector.orphans.onLinked(inodeKey{se.Drive, link.Ino})
			}
		}
		lr.watchers.announceLog(se, records)
		se.logAppliedTo(res.LastLogSeq)
	}
	if se.stream != nil {
		lr.send(se.stream, ack)
	}
}
