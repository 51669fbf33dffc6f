package core

import (
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A client may answer fsync when its records are only in its write log on the chunk servers. While
// that log is open, the state refuses to end the session. The session then loses its stream, but
// keeps its leases, until the adapter has sealed the log, replayed it and closed it (rule S11).

// RecoverLog asks the adapter to do that, and then to submit the CloseSession again.
type RecoverLog struct{ Session meta.SessionID }

// ReplayLog gives the leader records from the write log of a session that RecoverLog has named.
// Answer: Submitted. After errs.Invalid, neither these records nor later ones can ever be applied.
// It does not wait for other sessions or for a merge, but fails with errs.Again.
type ReplayLog struct {
	Token   Token
	Session meta.SessionID
	Log     *meta.Log
}

func (RecoverLog) effect() {}
func (ReplayLog) event()   {}

// replay is a ReplayLog that has not been answered.
type replay struct {
	ReplayLog
	se     *session
	stream *stream // stands in for the client's once the records are on their way
}

// logReplayer applies the write logs of sessions that are ending.
type logReplayer struct {
	*env
	sessions *sessionTable
	streams  *streamTable
	logs     *logReceiver

	replays []*replay
}

// closeRefused is called when a session could not end because of its write log.
func (lp *logReplayer) closeRefused(id meta.SessionID) {
	se := lp.sessions.byID[id]
	if se == nil {
		return
	}
	if !se.replaying && !se.leasesKnown {
		se.drive.reclaims.replaying++
		se.untrusted = true // its stream to the earlier leader may have lacked the cluster key
	}
	se.closing, se.replaying = true, true
	if se.stream != nil {
		lp.streams.close(se.stream)
	}
	lp.emit(RecoverLog{id})
}

func (lp *logReplayer) onReplay(ev ReplayLog) {
	se := lp.sessions.byID[ev.Session]
	if se == nil || !se.replaying {
		lp.answer(ev.Token, errs.Again, "the session is not ending")
		return
	}
	lp.replays = append(lp.replays, &replay{ReplayLog: ev, se: se})
}

func (lp *logReplayer) answer(token Token, kind errs.Kind, text string) {
	lp.emit(Submitted{token, meta.Failed(errs.E("writelog.replay", kind, text, nil))})
}

// fail answers the replays when the term ends.
func (lp *logReplayer) fail(err error) {
	for _, r := range lp.replays {
		lp.emit(Submitted{r.Token, meta.Failed(err)})
	}
}

func (lp *logReplayer) advance() { lp.replays = slices.DeleteFunc(lp.replays, lp.step) }

// step reports whether it has answered a replay.
func (lp *logReplayer) step(r *replay) bool {
	se := r.se
	switch {
	case se.ended:
		lp.answer(r.Token, errs.Again, "the session has ended")
	case se.log.inFlight > 0 || r.stream != nil && r.stream.held && !r.stream.closed:
		return false
	case r.Log.First+uint64(len(r.Log.Records)) <= se.LastLogSeq+1:
		lp.emit(Submitted{r.Token, meta.Outcome{Result: &meta.EmptyResult{}}})
	case r.stream != nil && se.log.refused || r.Log.First == 0 || r.Log.First > se.LastLogSeq+1 || itemSize(&state.Item{Records: r.Log.Records}) > maxItemSize:
		lp.answer(r.Token, errs.Invalid, "the records were refused")
	case r.stream != nil:
		lp.answer(r.Token, errs.Again, "the records were not committed")
	case se.drive.barrier.isClosed() || !se.leasesKnown && len(se.drive.reclaims.missing) > se.drive.reclaims.replaying:
		lp.answer(r.Token, errs.Again, "a merge is in progress, or other sessions have yet to reclaim their leases")
	default:
		// Nothing is in flight, so these are left from batches that were lost or refused.
		se.log.names, se.log.refused = nil, false
		r.stream = &stream{session: se, replays: true}
		rest := &meta.Log{First: se.LastLogSeq + 1, Records: r.Log.Records[se.LastLogSeq+1-r.Log.First:]}
		if se.untrusted {
			lp.logs.resolveNames(r.stream, rest)
		} else {
			lp.logs.propose(r.stream, rest, nil)
		}
		return lp.step(r)
	}
	return true
}

// recallInTheWay checks a batch of a session whose leases this leader does not know. If the client is
// correct, nobody else has claimed what the records change. Otherwise either side may lie, so such
// leases are recalled, and it reports true. It must not recall others: their holders may be unable
// to answer before their own requests, which wait for the end of this session, are served.
func (lr *logReceiver) recallInTheWay(se *session, f *meta.Log, names *nameResolution) bool {
	inos := slices.Collect(maps.Values(names.known))
	for _, record := range f.Records {
		desc := meta.Describe(record.Op)
		inos = append(inos, desc.Inodes...)
		for _, n := range desc.Names {
			inos = append(inos, n.Dir)
		}
		if create, ok := record.Op.(*meta.Make); ok {
			inos = append(inos, create.Ino)
		}
	}
	slices.Sort(inos)
	var targets []recallTarget
	for _, ino := range slices.Compact(inos) {
		for _, l := range se.drive.leases.on(ino) {
			targets = append(targets, recallTarget{holder: l.holder, ino: ino, mode: meta.RecallRelease})
		}
	}
	lr.recalls.recallWithoutWaiting(targets)
	return len(targets) > 0
}
