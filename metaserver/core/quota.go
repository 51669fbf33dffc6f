package core

import (
	"maps"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// quotaRetrier makes deletes count before an operation fails for the quota.
//
// A deleted file still uses quota while its unlink is in another session's log, or while a
// kernel has its inode cached. So the operation is retried until those logs have arrived and
// those kernels have had a moment to drop the inode. Only an open file keeps its space.
type quotaRetrier struct {
	*env
	orphans *orphanTracker
	credits *creditor
}

// retryIfDeletesPending replaces errs.Quota with errs.Again while deletes may still free
// space. The operation had no effect either way, and the client repeats it under a new id.
func (q *quotaRetrier) retryIfDeletesPending(se *session, op meta.Op, o meta.Outcome) meta.Outcome {
	full := failedWith(&o, errs.Quota)
	if !full && (len(se.overQuota) == 0 || failedWith(&o, errs.Again)) {
		return o
	}
	key := retryKey(op)
	if full && q.retryMaySucceed(se, key, tree.FullDirectory(o.Err)) {
		return meta.Failed(errs.E("session.op", errs.Again, "the drive is full, deletes may be pending", nil))
	}
	delete(se.overQuota, key)
	return o
}

// retryKey identifies an operation across its attempts.
func retryKey(op meta.Op) latchKey {
	switch set := state.DeclaredBy(op); {
	case len(set.Names) > 0:
		return latchKey{set.Names[0].Dir, set.Names[0].Name}
	case len(set.Inos) > 0:
		return latchKey{ino: set.Inos[0]}
	}
	return latchKey{}
}

// retryMaySucceed takes the directory whose quota is used up, or 0 for that of the drive.
func (q *quotaRetrier) retryMaySucceed(se *session, key latchKey, dir meta.Ino) bool {
	maps.DeleteFunc(se.overQuota, func(_ latchKey, first Time) bool { return q.now-first > 2*q.cfg.TTL })
	orphans := q.orphans.pinnedOn(se.Drive)
	freeing := q.orphans.notifyNow(orphans) || q.orphans.flushUnpins(se.Drive)
	if first, repeated := se.overQuota[key]; repeated {
		return (freeing || dir != 0 && se.awaitsReturn(dir)) && q.now-first < 2*q.responseGrace()
	}
	se.overQuota[key] = q.now
	if dir != 0 {
		q.credits.recallDirectory(se.drive, dir)
		return freeing || se.awaitsReturn(dir)
	}
	return q.requestDeletes(se, orphans) || freeing
}

// requestDeletes makes the other sessions send their logs and their unused pins, and reports
// whether there were any to ask. Operations that need quota are retried until all of them
// have answered: see creditLedger.reserved.
func (q *quotaRetrier) requestDeletes(requester *session, orphans []inodeKey) (asked bool) {
	pinning := map[meta.SessionID]bool{}
	for _, key := range orphans {
		for _, id := range q.orphans.pins[key] {
			pinning[id] = true
		}
	}
	d := requester.drive
	for _, se := range d.sessions {
		if se != requester && se.Leases && se.stream != nil && (se.leases.writes > 0 || pinning[se.ID]) {
			d.credit.markUnknown(se)
			asked = true
		}
	}
	if asked {
		q.credits.recallCredit(d)
	}
	return asked
}
