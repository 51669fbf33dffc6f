package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

func TestLockListing(t *testing.T) {
	w, _, _ := two(t, "")
	w.s.streams.byID[1].reportsLocks = true
	w.hold = func(ef Effect) bool { _, ok := ef.(LocksFound); return ok }
	wantGrants(t, w.call(1, 1, lockOf(1, false)), "7w") // from now on, session 1 decides locally
	want := func(unchecked bool, entries ...locks.Entry) {
		t.Helper()
		if len(w.queue) != 1 {
			t.Fatalf("want one answer: %v", w.queue)
		}
		found := w.queue[0].(LocksFound)
		w.queue = nil
		if !slices.Equal(found.Locks, entries) || slices.Contains(found.Unchecked, w.ids[1]) != unchecked || !slices.Contains(found.Unchecked, w.ids[2]) {
			t.Fatalf("found %+v, want %+v", found, entries)
		}
	}

	w.step(FindLocks{Token: 7, Drive: 1})
	w.run()
	w.nothing(2) // it is too old to be asked
	held, waiting := lockOf(2, false).Lock, lockOf(3, true).Lock
	w.frame(1, &meta.LockReport{ID: take[*meta.AskLocks](w, 1).ID, Held: []meta.FileLock{held}, Waiting: []meta.FileLock{waiting}})
	want(false, locks.Entry{Session: w.ids[1], Lock: held}, locks.Entry{Session: w.ids[1], Lock: waiting, Waiting: true})

	// Of a mount that hangs, the leader lists what it knows.
	w.step(FindLocks{Token: 8, Drive: 1})
	w.run()
	w.later(w.s.responseGrace())
	want(true, locks.Entry{Session: w.ids[1], Lock: lockOf(1, false).Lock})
}
