package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

func flockOf(file meta.Ino, kind meta.LockKind) *meta.SetLock {
	return &meta.SetLock{Lock: meta.FileLock{Ino: file, Flock: true, Owner: 1, Kind: kind, End: meta.LockEOF}, Wait: true}
}

func wantContent(t *testing.T, r *meta.Reply, want bool) {
	t.Helper()
	wantLock(t, r, 0)
	if file, ok := r.Outcome.Result.(*meta.MapResult); ok != want || ok && file.Attr.Size != crowd {
		t.Fatalf("the lock came with %+v", r.Outcome.Result)
	}
}

func TestLeaseTravelsWithTheLock(t *testing.T) {
	w, _, file := crowded(t, "")
	wantContent(t, w.call(1, 10, flockOf(file, meta.LockExcl)), true)
	w.holds(1, file, meta.LeaseWrite)

	w.op(2, 10, flockOf(file, meta.LockExcl))
	w.nothing(1) // the holder does not manage the locks, so a waiter recalls nothing
	w.frame(1, &meta.Release{Leases: []meta.Grant{{Ino: file}}})
	wantContent(t, w.call(1, 11, flockOf(file, meta.Unlocked)), false)
	wantContent(t, take[*meta.Reply](w, 2), true)
	w.holds(2, file, meta.LeaseWrite)
	w.nothing(1)
}

func TestLockWaitsForTheLeaseOnlyIfItMayBlock(t *testing.T) {
	for name, end := range map[string]func(w *world, file meta.Ino){
		"cancelled": func(w *world, _ meta.Ino) { w.frame(2, &meta.CancelOp{ID: 10}) },
		"unlocked":  func(w *world, file meta.Ino) { w.op(2, 11, flockOf(file, meta.Unlocked)) },
	} {
		t.Run(name, func(t *testing.T) {
			w, _, file := crowded(t, "")
			w.call(1, 10, &meta.ReadMap{Ino: file, Len: 9, Limit: 9})
			try := flockOf(file, meta.LockExcl)
			try.Wait = false
			wantContent(t, w.call(3, 10, try), false)
			w.call(3, 11, flockOf(file, meta.Unlocked))

			w.op(2, 10, flockOf(file, meta.LockExcl))
			recall := w.wantRecall(1, show64(file)+" release")
			w.nothing(2)
			end(w, file)
			r := take[*meta.Reply](w, 2)
			wantContent(t, r, false)
			if r.ID != 10 {
				t.Fatalf("reply %d came first", r.ID)
			}
			w.frame(1, &meta.Ack{Recall: recall.ID})
			w.holds(2, file, meta.LeaseNone)
			w.call(4, 10, appendTo(file)) // the latch is free
		})
	}
}
