package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func flockOf(kind meta.LockKind) *meta.SetLock {
	return &meta.SetLock{Lock: meta.FileLock{Ino: 10, Flock: true, Owner: 1, Kind: kind, End: meta.LockEOF}, Wait: true}
}

func TestLeaseGoesBackWithTheLock(t *testing.T) {
	h := withCredit(t)
	h.step(ClusterVersion{meta.ClusterV3})
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.step(OpenFile{Ino: 10})
	lock := h.request(flockOf(meta.LockExcl))
	h.replyWithGrants(h.op().ID, mapOf(regular(10, 8, 3), pattern(0, 8)), []meta.Grant{{Ino: 10, Kind: meta.LeaseWrite}})
	h.wantResult(lock)

	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallDowngrade}}})
	h.advance(maxHold - 1)
	h.wantData(h.read(10, 0, 8), pattern(0, 8), nil)
	h.write(10, 0, 8)
	h.wantNoRecallStarted()

	unlock := h.request(flockOf(meta.Unlocked))
	if ops := sentOps(h); len(ops) > 0 {
		t.Fatalf("sent %+v before the lease was returned", ops[0].Op)
	}
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	if s := h.c.Stats(); s.WriteLeases+s.ReadLeases != 0 || h.c.log.sent == 0 {
		t.Fatalf("the log is sent up to %d: %+v", h.c.log.sent, s)
	}
	h.reply(h.op().ID, &meta.EmptyResult{})
	h.wantResult(unlock)
	h.wantResult(h.request(flockOf(meta.Unlocked))) // as at close, without the servers
}

// A signal can interrupt an unlock or a conversion before the leader executes it. The leader then still has the lock.
func TestUnlockAfterInterruptionReachesTheServers(t *testing.T) {
	for _, kind := range []meta.LockKind{meta.Unlocked, meta.LockShared} {
		h := withCredit(t)
		lock := h.request(flockOf(meta.LockExcl))
		h.reply(h.op().ID, &meta.EmptyResult{})
		h.wantResult(lock)

		interrupted := h.request(flockOf(kind))
		id := h.op().ID
		h.step(Cancel{ID: interrupted})
		h.frame(&meta.Reply{ID: id, Outcome: meta.Failed(errs.E("lock.set", errs.Interrupted, "", nil))})
		take[Answer](h)

		unlock := h.request(flockOf(meta.Unlocked))
		h.reply(h.op().ID, &meta.EmptyResult{})
		h.wantResult(unlock)
		h.wantResult(h.request(flockOf(meta.Unlocked)))
	}
}
