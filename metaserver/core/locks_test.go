package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func posixLock(owner uint64, kind meta.LockKind, start, end uint64) meta.FileLock {
	return meta.FileLock{Ino: 7, Owner: owner, Kind: kind, Start: start, End: end}
}

func lockOf(owner uint64, wait bool) *meta.SetLock {
	return &meta.SetLock{Lock: posixLock(owner, meta.LockExcl, 0, 9), Wait: wait}
}

func unlockOf(owner uint64) *meta.SetLock {
	return &meta.SetLock{Lock: posixLock(owner, meta.Unlocked, 0, meta.LockEOF)}
}

func wantLock(t *testing.T, r *meta.Reply, kind errs.Kind) {
	t.Helper()
	got := errs.Kind(0)
	if r.Outcome.Err != nil {
		got = r.Outcome.Err.Kind
	}
	if got != kind {
		t.Fatalf("outcome %+v, want %v", r.Outcome, kind)
	}
}

// ackLocks acknowledges the recall of a session that manages locks locally.
func (w *world) ackLocks(st StreamID) {
	w.t.Helper()
	w.frame(st, &meta.Ack{Recall: w.wantRecall(st, "7 downgrade").ID})
}

// The only user of an inode manages its locks, until another session asks.
func TestLocksAreLeftToTheHolder(t *testing.T) {
	w, _, _ := two(t, "")
	wantGrants(t, w.call(1, 1, lockOf(1, false)), "7w")
	w.op(2, 1, lockOf(1, true))
	w.nothing(2)
	// The holder locks again before it sees the recall. The locks are not delegated again.
	wantGrants(t, w.call(1, 2, &meta.SetLock{Lock: posixLock(2, meta.LockExcl, 10, 19)}), "")
	w.ackLocks(1)
	w.nothing(2) // the lock told before the ack counts
	wantGrants(t, w.call(1, 3, unlockOf(1)), "")
	wantGrants(t, take[*meta.Reply](w, 2), "")
	w.call(1, 4, unlockOf(2))
	wantGrants(t, w.call(2, 2, unlockOf(1)), "") // session 1 may still read
	w.frame(1, &meta.Release{Leases: []meta.Grant{{Ino: 7}}})
	wantGrants(t, w.call(2, 3, lockOf(1, false)), "7w")

	// Another session asks who holds the lock.
	w.op(1, 5, &meta.GetLock{Lock: posixLock(1, meta.LockExcl, 5, 5)})
	w.nothing(1)
	w.ackLocks(2)
	if l := take[*meta.Reply](w, 1).Outcome.Result.(*meta.LockResult).Lock; l.End != 9 {
		t.Fatalf("in the way: %+v", l)
	}
	w.frame(2, &meta.Release{Leases: []meta.Grant{{Ino: 7}}})
	wantGrants(t, w.call(2, 4, lockOf(1, false)), "7w")

	// A request that waits for the holder can be cancelled, and is answered once.
	w.op(1, 6, lockOf(1, true))
	w.frame(1, &meta.CancelOp{ID: 6})
	wantLock(t, take[*meta.Reply](w, 1), errs.Interrupted)
	w.ackLocks(2)
	w.nothing(1)

	// The lease and its end.
	w.frame(2, &meta.Release{Leases: []meta.Grant{{Ino: 7}}})
	wantGrants(t, w.call(2, 5, lockOf(1, false)), "7w")
	w.op(1, 7, lockOf(1, true))
	w.frame(2, &meta.Close{})
	wantLock(t, take[*meta.Reply](w, 1), 0)
}

// A flock request in one mode releases the owner's lock in the other mode, so the client relies on their order.
func TestFlocksOfAnOwnerKeepTheirOrderAcrossARecall(t *testing.T) {
	flock := func(kind meta.LockKind) *meta.SetLock {
		return &meta.SetLock{Lock: meta.FileLock{Ino: 7, Flock: true, Owner: 1, Kind: kind, End: meta.LockEOF}, Wait: true}
	}
	for name, cancelled := range map[string]bool{"granted": false, "cancelled": true} {
		t.Run(name, func(t *testing.T) {
			w, _, _ := two(t, "")
			wantGrants(t, w.call(1, 1, lockOf(1, false)), "7w")
			w.op(2, 1, flock(meta.LockExcl))

			// The second request is confirmed after the recall has ended, and before the first request is confirmed again.
			w.hold = func(ef Effect) bool { _, ok := ef.(Confirm); return ok }
			w.op(2, 2, flock(meta.LockShared))
			w.ackLocks(1)
			var first errs.Kind
			if cancelled {
				w.step(Confirmed{Round: w.queue[0].(Confirm).Round})
				w.queue = w.queue[1:]
				w.frame(2, &meta.CancelOp{ID: 1})
				first = errs.Interrupted
			}
			w.hold = nil
			w.run()
			for i, want := range []errs.Kind{first, 0} {
				r := take[*meta.Reply](w, 2)
				if r.ID != meta.OpID(i+1) {
					t.Fatalf("reply %d, not %d", r.ID, i+1)
				}
				wantLock(t, r, want)
			}
			w.nothing(2)
		})
	}
}

// A writer that does not manage the locks is not recalled for them.
func TestLocksBesideAWriter(t *testing.T) {
	w, _, f := two(t, "")
	at := func(kind meta.LockKind) *meta.SetLock {
		return &meta.SetLock{Lock: meta.FileLock{Ino: f, Owner: 1, Kind: kind, End: 9}}
	}
	wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
	wantGrants(t, w.call(2, 1, at(meta.LockExcl)), "")
	wantLock(t, w.call(1, 2, at(meta.LockExcl)), errs.WouldBlock)
	wantLock(t, w.call(2, 2, at(meta.Unlocked)), 0)
	wantGrants(t, w.call(1, 3, at(meta.LockExcl)), show64(f)+"w")
}

func TestLocksAcrossSessions(t *testing.T) {
	w, _, _ := two(t, "")
	wantLock(t, w.call(1, 1, lockOf(1, false)), 0)
	w.op(2, 1, lockOf(1, false))
	w.ackLocks(1)
	wantLock(t, take[*meta.Reply](w, 2), errs.WouldBlock)
	r := w.call(2, 2, &meta.GetLock{Lock: posixLock(1, meta.LockExcl, 5, 5)})
	if l := r.Outcome.Result.(*meta.LockResult).Lock; l.Kind != meta.LockExcl || l.End != 9 {
		t.Fatalf("in the way: %+v", l)
	}
	w.op(2, 3, lockOf(1, true))
	w.op(2, 4, lockOf(2, true))
	w.nothing(2)
	w.frame(2, &meta.CancelOp{ID: 3})
	wantLock(t, take[*meta.Reply](w, 2), errs.Interrupted)
	wantLock(t, w.call(1, 2, unlockOf(1)), 0)
	if r := take[*meta.Reply](w, 2); r.ID != 4 || r.Outcome.Err != nil {
		t.Fatalf("%+v", r)
	}
	w.op(1, 3, lockOf(1, true))
	w.nothing(1)
	w.frame(2, &meta.Close{})
	wantLock(t, take[*meta.Reply](w, 1), 0)
	r = w.call(1, 4, &meta.GetLock{Lock: posixLock(1, meta.LockExcl, 5, 5)})
	if l := r.Outcome.Result.(*meta.LockResult).Lock; l.Kind != meta.Unlocked {
		t.Fatalf("in its own way: %+v", l)
	}
}

func TestLockDeadlock(t *testing.T) {
	w, _, _ := two(t, "")
	at := func(start uint64) *meta.SetLock {
		return &meta.SetLock{Lock: posixLock(1, meta.LockExcl, start, start), Wait: true}
	}
	wantLock(t, w.call(1, 1, at(1)), 0)
	w.op(2, 1, at(2))
	w.ackLocks(1)
	wantLock(t, take[*meta.Reply](w, 2), 0)
	w.op(1, 2, at(2))
	w.nothing(1)
	wantLock(t, w.call(2, 2, at(1)), errs.Deadlock)
}

// A cancellation that overtakes the confirmation is not lost.
func TestLockCancelledEarly(t *testing.T) {
	w, _, _ := two(t, "")
	w.hold = holdConfirms
	w.op(1, 1, lockOf(1, true))
	w.frame(1, &meta.CancelOp{ID: 1})
	w.nothing(1)
	w.release()
	wantLock(t, take[*meta.Reply](w, 1), errs.Interrupted)
	wantLock(t, w.call(2, 1, lockOf(1, false)), 0)
}

// Blocked requests end with their stream. A client holds the locks that it reclaims, and
// no other request gets in between.
func TestLocksOfAResumedSession(t *testing.T) {
	w, _, _ := two(t, "")
	wantLock(t, w.call(1, 1, &meta.SetLock{Lock: posixLock(1, meta.LockExcl, 0, 20)}), 0)
	w.op(2, 1, lockOf(1, true))
	w.step(StreamClosed{2})
	w.resume(2, 12)
	w.op(12, 1, lockOf(1, true))
	w.op(12, 2, &meta.SetLock{Lock: posixLock(2, meta.LockExcl, 15, 20), Wait: true})
	w.nothing(12)
	w.step(StreamClosed{1})
	w.step(StreamOpened{Stream: 11})
	se := w.s.sessions.byID[w.ids[1]]
	w.frame(11, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	take[*meta.Welcome](w, 11)
	w.frame(11, &meta.Reclaim{Locks: []meta.FileLock{posixLock(1, meta.LockExcl, 0, 12)}, Last: true})
	if r := take[*meta.Reply](w, 12); r.ID != 2 {
		t.Fatalf("%+v", r)
	}
	w.nothing(12)
	// A new leader gets the same claims before it grants any lock.
	w.step(LostLeadership{})
	w.sent = map[StreamID][]meta.Frame{}
	w.lead()
	w.resume(9, 19) // it has made the files, and takes no leases
	w.step(StreamOpened{Stream: 22})
	se = w.s.sessions.byID[w.ids[2]]
	w.frame(22, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	take[*meta.Welcome](w, 22)
	w.frame(22, &meta.Reclaim{Locks: []meta.FileLock{posixLock(2, meta.LockExcl, 15, 20)}, Last: true})
	w.op(22, 9, lockOf(1, false))
	w.nothing(22)
	w.ids[21] = w.ids[1]
	w.step(StreamOpened{Stream: 21})
	se = w.s.sessions.byID[w.ids[1]]
	w.frame(21, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	take[*meta.Welcome](w, 21)
	w.frame(21, &meta.Reclaim{Locks: []meta.FileLock{posixLock(1, meta.LockExcl, 0, 12)}, Last: true})
	wantLock(t, take[*meta.Reply](w, 22), errs.WouldBlock)
}
