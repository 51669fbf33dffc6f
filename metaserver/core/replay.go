package core

import (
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
	recalls  *recaller
	logs     *logReceiver

	replays []*replay
	// recalling has the holders that a session of an earlier term waits for: see hasRecalledOthers.
	recalling map[*session][]*session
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
	case se.drive.barrier.isClosed() || !se.leasesKnown && !lp.hasRecalledOthers(se):
		lp.answer(r.Token, errs.Again, "a merge or the leases of other sessions are in the way")
	default:
		// Nothing is in flight, so these are left from batches that were lost or refused.
		se.log.names, se.log.refused = nil, false
		r.stream = &stream{session: se, replays: true}
		if se.untrusted {
			lp.logs.resolveNames(r.stream, r.Log)
		} else {
			lp.logs.propose(r.stream, r.Log, nil)
		}
		return se.log.refused && lp.step(r)
	}
	return true
}

// hasRecalledOthers reports whether records of a session whose leases this leader does not know can
// be applied. Their leases cannot be checked, so the others first give up their leases. They get no new ones
// before the session has ended.
func (lp *logReplayer) hasRecalledOthers(se *session) bool {
	d := se.drive
	if d.reclaims.missing > d.reclaims.replaying {
		return false
	}
	if _, started := lp.recalling[se]; !started {
		lp.recalling[se] = nil
		for targets := d.leasesOfKind(meta.LeaseRead); len(targets) > 0; {
			own := ofFirstHolder(targets)
			holder := own[0].holder
			targets, lp.recalling[se] = targets[len(own):], append(lp.recalling[se], holder)
			lp.recalls.recall(own, func() {
				lp.recalling[se] = slices.DeleteFunc(lp.recalling[se], func(x *session) bool { return x == holder })
			})
		}
	}
	return !slices.ContainsFunc(lp.recalling[se], func(holder *session) bool { return !holder.replaying })
}
