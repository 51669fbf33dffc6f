package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func lockBy(ino meta.Ino, owner uint64, wait bool) *meta.SetLock {
	return &meta.SetLock{Lock: meta.FileLock{Ino: ino, Owner: owner, Kind: meta.LockExcl, End: 9}, Wait: wait}
}

// twoLocked has locks of inode 10 decided here, and those of 11 by the servers;
// process 1 holds the one, process 2 the other.
func twoLocked(t *testing.T) *hand {
	h := holding(t)
	h.lookup(1, "a", regular(10, 5, 1), write(1, 10))
	h.lookup(1, "b", regular(11, 5, 1), write(1, 11))
	frames[*meta.Credit](h)
	id := h.request(lockBy(10, 1, false))
	h.granted(h.op().ID, &meta.EmptyResult{}, write(10))
	h.answered(id)
	id = h.request(lockBy(11, 2, false))
	h.ok(h.op().ID, &meta.EmptyResult{})
	h.answered(id)
	return h
}

// wantSetLocks takes SetLocks that were sent and compares owners and inodes.
func wantSetLocks(h *hand, want ...*meta.SetLock) []*meta.OpFrame {
	h.t.Helper()
	ops := sentOps(h)
	if len(ops) != len(want) {
		h.t.Fatalf("%d operations, want %d", len(ops), len(want))
	}
	for i, o := range ops {
		x, ok := o.Op.(*meta.SetLock)
		if !ok || x.Wait != want[i].Wait || x.Lock.Ino != want[i].Lock.Ino || x.Lock.Owner != want[i].Lock.Owner || x.Lock.Kind != want[i].Lock.Kind {
			h.t.Fatalf("operation %d: %+v, want %+v", i, o.Op, want[i])
		}
	}
	return ops
}

// A circle of processes is closed by a wait here and one at the servers: the
// servers are told of both, whichever comes first.
func TestWaitsMeetInOnePlace(t *testing.T) {
	t.Run("here first", func(t *testing.T) {
		h := twoLocked(t)
		h.request(lockBy(10, 2, true))
		h.none("blocked here")
		h.request(lockBy(11, 1, true))
		wantSetLocks(h, lockBy(10, 2, true), lockBy(11, 1, true))
	})
	t.Run("servers first", func(t *testing.T) {
		h := twoLocked(t)
		away := h.request(lockBy(11, 1, true))
		first := wantSetLocks(h, lockBy(11, 1, true))
		h.refused(h.request(lockBy(10, 2, false)), errs.WouldBlock)
		h.request(lockBy(10, 2, true))
		wantSetLocks(h, lockBy(10, 2, true))
		h.ok(first[0].ID, &meta.EmptyResult{})
		h.answered(away)
	})
}

// Nobody else can know of an inode that was made here: its locks need nobody.
func TestLocksOfTheNewborn(t *testing.T) {
	h := holding(t)
	h.own(1)
	ino := h.make(1, "new", meta.ModeRegular|0o644).Ino
	h.answered(h.request(lockBy(ino, 1, false)))
	h.refused(h.request(lockBy(ino, 2, false)), errs.WouldBlock)
	h.none("the servers were asked")
}

// Who waits here for a lock when the session ends asks the next one.
func TestBlockedLockOutlivesTheSession(t *testing.T) {
	h := twoLocked(t)
	id := h.request(lockBy(10, 2, true))
	h.none("blocked here")
	h.evict()
	h.up()
	h.frame(&meta.Welcome{Session: 78, Epoch: 1, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18})
	o := wantSetLocks(h, lockBy(10, 2, true))
	h.ok(o[0].ID, &meta.EmptyResult{})
	h.answered(id)
}

// A flock whose owner has asked for another kind meanwhile is given up at the servers
// when they come to that: another owner may have it then, and that is what a new leader
// must be told.
func TestGrantOfAFlockThatIsConverted(t *testing.T) {
	flock := func(owner uint64, kind meta.LockKind) *meta.SetLock {
		return &meta.SetLock{Lock: meta.FileLock{Ino: 10, Flock: true, Owner: owner, Kind: kind, End: meta.LockEOF}, Wait: true}
	}
	declared := func(h *hand) []meta.FileLock {
		h.out = nil
		h.down()
		h.up()
		h.welcome(77)
		return one(h, frames[*meta.Reclaim](h), "declarations").Locks
	}
	begin := func(t *testing.T) (h *hand, shared, excl *meta.OpFrame) {
		h = holding(t)
		h.request(flock(1, meta.LockShared))
		shared = h.op()
		h.request(flock(1, meta.LockExcl))
		return h, shared, h.op()
	}
	t.Run("another got it", func(t *testing.T) {
		h, shared, _ := begin(t)
		h.request(flock(2, meta.LockExcl))
		other := h.op()
		h.ok(shared.ID, &meta.EmptyResult{})
		h.ok(other.ID, &meta.EmptyResult{})
		if l := one(h, declared(h), "locks"); l.Owner != 2 || l.Kind != meta.LockExcl {
			t.Fatalf("%+v", l)
		}
	})
	t.Run("converted", func(t *testing.T) {
		h, shared, excl := begin(t)
		h.ok(shared.ID, &meta.EmptyResult{})
		h.ok(excl.ID, &meta.EmptyResult{})
		if l := one(h, declared(h), "locks"); l.Owner != 1 || l.Kind != meta.LockExcl {
			t.Fatalf("%+v", l)
		}
	})
	t.Run("never asked for", func(t *testing.T) {
		h := holding(t)
		h.request(flock(1, meta.LockShared))
		shared := h.op()
		h.down()
		excl := h.request(flock(1, meta.LockExcl))
		h.step(Cancel{ID: excl})
		h.up()
		h.welcome(77)
		h.ok(shared.ID, &meta.EmptyResult{})
		if l := one(h, declared(h), "locks"); l.Owner != 1 || l.Kind != meta.LockShared {
			t.Fatalf("%+v", l)
		}
	})
}

// A database must not go on after another mount may have taken it over.
func TestLostMountLockRefusesLocks(t *testing.T) {
	h := leasedData(t)
	h.step(OpenFile{Ino: 10})
	guard := &meta.SetLock{Lock: meta.FileLock{Ino: 10, Flock: true, Owner: MountLockOwner, Kind: meta.LockExcl, End: meta.LockEOF}}
	id := h.request(guard)
	h.ok(h.op().ID, &meta.EmptyResult{})
	h.answered(id)
	h.evict()
	h.refused(h.request(&meta.SetLock{Lock: meta.FileLock{Ino: 10, Owner: 1, Kind: meta.LockExcl, Start: 120, End: 120}}), errs.IO)
	h.step(CloseFile{Ino: 10})
	h.request(guard)
	if a := take[Answer](h); len(a) != 0 {
		t.Fatalf("refused after close: %+v", a)
	}
}
