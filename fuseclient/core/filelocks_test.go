package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func lockBy(ino meta.Ino, owner uint64, wait bool) *meta.SetLock {
	return &meta.SetLock{Lock: meta.FileLock{Ino: ino, Owner: owner, Kind: meta.LockExcl, End: 9}, Wait: wait}
}

// twoLocked sets up a lock on inode 10, decided locally and held by process 1,
// and one on inode 11, decided by the servers and held by process 2.
func twoLocked(t *testing.T) *harness {
	h := withLeases(t)
	h.lookup(1, "a", regular(10, 5, 1), writeGrants(1, 10))
	h.lookup(1, "b", regular(11, 5, 1), writeGrants(1, 11))
	frames[*meta.Credit](h)
	id := h.request(lockBy(10, 1, false))
	h.replyWithGrants(h.op().ID, &meta.EmptyResult{}, writeGrants(10))
	h.wantResult(id)
	id = h.request(lockBy(11, 2, false))
	h.reply(h.op().ID, &meta.EmptyResult{})
	h.wantResult(id)
	return h
}

// wantSetLocks takes SetLocks that were sent and compares owners and inodes.
func wantSetLocks(h *harness, want ...*meta.SetLock) []*meta.OpFrame {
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

// A local wait and a wait at the servers form a cycle. The servers must see
// both, whichever comes first.
func TestLockWaitsAreInOnePlace(t *testing.T) {
	t.Run("here first", func(t *testing.T) {
		h := twoLocked(t)
		h.request(lockBy(10, 2, true))
		h.wantQuiet("blocked here")
		h.request(lockBy(11, 1, true))
		wantSetLocks(h, lockBy(10, 2, true), lockBy(11, 1, true))
	})
	t.Run("servers first", func(t *testing.T) {
		h := twoLocked(t)
		away := h.request(lockBy(11, 1, true))
		first := wantSetLocks(h, lockBy(11, 1, true))
		h.wantErr(h.request(lockBy(10, 2, false)), errs.WouldBlock)
		h.request(lockBy(10, 2, true))
		wantSetLocks(h, lockBy(10, 2, true))
		h.reply(first[0].ID, &meta.EmptyResult{})
		h.wantResult(away)
	})
}

// No other session knows an inode that this client created, so its locks are
// decided locally.
func TestLocksOfNewFileAreLocal(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	ino := h.make(1, "new", meta.ModeRegular|0o644).Ino
	h.wantResult(h.request(lockBy(ino, 1, false)))
	h.wantErr(h.request(lockBy(ino, 2, false)), errs.WouldBlock)
	h.wantQuiet("the servers were asked")
}

// A request that is blocked locally when the session ends is repeated in the
// next session.
func TestBlockedLockOutlivesTheSession(t *testing.T) {
	h := twoLocked(t)
	id := h.request(lockBy(10, 2, true))
	h.wantQuiet("blocked here")
	h.evict()
	h.streamUp()
	h.frame(&meta.Welcome{Session: 78, Epoch: 1, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18})
	o := wantSetLocks(h, lockBy(10, 2, true))
	h.reply(o[0].ID, &meta.EmptyResult{})
	h.wantResult(id)
}

// If an owner has asked to convert a flock, the servers release it when they
// process that request, and another owner may get it. Reclaim must declare that
// state to a new leader.
func TestGrantOfAFlockThatIsConverted(t *testing.T) {
	flock := func(owner uint64, kind meta.LockKind) *meta.SetLock {
		return &meta.SetLock{Lock: meta.FileLock{Ino: 10, Flock: true, Owner: owner, Kind: kind, End: meta.LockEOF}, Wait: true}
	}
	declared := func(h *harness) []meta.FileLock {
		h.out = nil
		h.streamDown()
		h.streamUp()
		h.welcome(77)
		return one(h, frames[*meta.Reclaim](h), "declarations").Locks
	}
	begin := func(t *testing.T) (h *harness, shared, excl *meta.OpFrame) {
		h = withLeases(t)
		h.request(flock(1, meta.LockShared))
		shared = h.op()
		h.request(flock(1, meta.LockExcl))
		return h, shared, h.op()
	}
	t.Run("another got it", func(t *testing.T) {
		h, shared, _ := begin(t)
		h.request(flock(2, meta.LockExcl))
		other := h.op()
		h.reply(shared.ID, &meta.EmptyResult{})
		h.reply(other.ID, &meta.EmptyResult{})
		if l := one(h, declared(h), "locks"); l.Owner != 2 || l.Kind != meta.LockExcl {
			t.Fatalf("%+v", l)
		}
	})
	t.Run("converted", func(t *testing.T) {
		h, shared, excl := begin(t)
		h.reply(shared.ID, &meta.EmptyResult{})
		h.reply(excl.ID, &meta.EmptyResult{})
		if l := one(h, declared(h), "locks"); l.Owner != 1 || l.Kind != meta.LockExcl {
			t.Fatalf("%+v", l)
		}
	})
	t.Run("granted while an earlier request is blocked", func(t *testing.T) {
		h := withLeases(t)
		h.request(flock(1, meta.LockExcl))
		h.op()
		h.request(flock(1, meta.LockShared))
		h.reply(h.op().ID, &meta.EmptyResult{})
		if l := declared(h); len(l) != 0 {
			t.Fatalf("declared %+v, which the repeated request releases", l)
		}
	})
	t.Run("never asked for", func(t *testing.T) {
		h := withLeases(t)
		h.request(flock(1, meta.LockShared))
		shared := h.op()
		h.streamDown()
		excl := h.request(flock(1, meta.LockExcl))
		h.step(Cancel{ID: excl})
		h.streamUp()
		h.welcome(77)
		h.reply(shared.ID, &meta.EmptyResult{})
		if l := one(h, declared(h), "locks"); l.Owner != 1 || l.Kind != meta.LockShared {
			t.Fatalf("%+v", l)
		}
	})
}

// A database must not go on after another mount may have taken it over.
func TestLostMountLockRefusesLocks(t *testing.T) {
	h := withCredit(t)
	h.step(OpenFile{Ino: 10})
	guard := &meta.SetLock{Lock: meta.FileLock{Ino: 10, Flock: true, Owner: MountLockOwner, Kind: meta.LockExcl, End: meta.LockEOF}}
	id := h.request(guard)
	h.reply(h.op().ID, &meta.EmptyResult{})
	h.wantResult(id)
	h.evict()
	h.wantErr(h.request(&meta.SetLock{Lock: meta.FileLock{Ino: 10, Owner: 1, Kind: meta.LockExcl, Start: 120, End: 120}}), errs.IO)
	h.step(CloseFile{Ino: 10})
	h.request(guard)
	if a := take[Answer](h); len(a) != 0 {
		t.Fatalf("refused after close: %+v", a)
	}
}

// A late grant of the interrupted request would have to be undone, which would also end the owner's other locks.
func TestRetryOfInterruptedLockIsKept(t *testing.T) {
	h := withLeases(t)
	interrupted := h.request(flockOf(meta.LockExcl))
	h.op()
	h.streamDown()
	h.step(Cancel{ID: interrupted})
	h.wantErr(interrupted, errs.Interrupted)
	retry := h.request(flockOf(meta.LockExcl))
	h.streamUp()
	h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Now: 1e18, Resumed: true})
	for _, o := range frames[*meta.OpFrame](h) {
		h.reply(o.ID, &meta.EmptyResult{})
	}
	h.wantResult(retry)
	for _, o := range frames[*meta.OpFrame](h) {
		t.Errorf("sent %+v while the lock is held", o.Op)
	}
}
