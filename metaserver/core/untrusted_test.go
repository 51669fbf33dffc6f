package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func trusted(*meta.Open) {}

func untrusted(f *meta.Open) {
	f.Capability.Facts.Labels = map[string]string{meta.LabelUntrusted: "true"}
}

// withLiar returns a world with a correct session on stream 1, and an untrusted one on stream 2.
func withLiar(t *testing.T, correct func(*meta.Open)) *world {
	w := newWorld(t, "")
	w.open(1, correct)
	w.open(2, untrusted)
	return w
}

// reclaim moves the session of a stream to stream st+10.
func (w *world) reclaim(st StreamID, claims meta.Reclaim) {
	w.t.Helper()
	se := w.s.sessions.byID[w.ids[st]]
	w.ids[st+10], claims.Last = se.ID, true
	w.step(StreamOpened{Stream: st + 10})
	w.frame(st+10, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	take[*meta.Welcome](w, st+10)
	w.frame(st+10, &claims)
}

func TestFalseLeaseClaimsEvictNobodyElse(t *testing.T) {
	for held, correct := range map[meta.LeaseKind]func(*meta.Open){meta.LeaseWrite: trusted, meta.LeaseRead: untrusted} {
		for _, claimed := range []meta.LeaseKind{meta.LeaseRead, meta.LeaseWrite} {
			for _, order := range [][]StreamID{{1, 2}, {2, 1}} {
				w := withLiar(t, correct)
				w.step(LostLeadership{})
				w.lead()
				for _, st := range order {
					w.resume(st, st+10, meta.Grant{Ino: 1, Kind: []meta.LeaseKind{1: held, 2: claimed}[st]})
				}
				if se := w.s.sessions.byID[w.ids[1]]; se == nil || se.leaseKind(1) != held {
					t.Errorf("lease %v is lost to a claim of %v, in order %v: %q", held, claimed, order, w.notices)
				}
			}
		}
	}
}

func TestFalseLockClaimsEvictNobodyElse(t *testing.T) {
	claim := meta.Reclaim{Locks: []meta.FileLock{lockOf(1, false).Lock}}
	for _, correct := range []func(*meta.Open){trusted, untrusted} {
		for _, order := range [][]StreamID{{1, 2, 11}, {2, 1, 11}} {
			w := withLiar(t, correct)
			w.step(LostLeadership{})
			w.lead()
			for _, st := range order {
				w.reclaim(st, claim)
				w.nothing(st + 10)
			}
			w.frame(12, &meta.Close{})
			w.open(3)
			wantLock(t, w.call(3, 1, lockOf(1, false)), errs.WouldBlock)
		}
	}
}

func TestFalseClaimOfADelegatedLock(t *testing.T) {
	w := withLiar(t, trusted)
	wantGrants(t, w.call(1, 1, &meta.SetLock{Lock: posixLock(1, meta.LockExcl, 100, 101)}), "7w")
	w.reclaim(2, meta.Reclaim{Locks: []meta.FileLock{lockOf(1, false).Lock}})
	wantLock(t, w.call(1, 2, lockOf(1, false)), 0)
}

func TestFalseClaimOfAFutureInode(t *testing.T) {
	w := withLiar(t, trusted)
	w.call(1, 1, wantWrite(1))
	w.frame(1, &meta.Credit{Groups: 1})
	create := mk("f")
	create.Ino = meta.Ino(take[*meta.Credited](w, 1).FirstGroup << meta.SlotBits)
	w.resume(2, 12, meta.Grant{Ino: create.Ino, Kind: meta.LeaseRead})
	w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{{Now: 1, Op: create}}})
	if ack := take[*meta.LogAck](w, 1); ack.Seq != 1 {
		t.Errorf("%+v", ack)
	}
	take[*meta.Evicted](w, 12)
}

func TestUntrustedSessionsDoNotWorkLocally(t *testing.T) {
	w := withLiar(t, trusted)
	w.call(2, 1, wantWrite(1))
	w.call(2, 2, mk("f"))
	w.frame(2, &meta.Credit{Held: meta.Room{Bytes: 1 << 40}})
	if se := w.s.sessions.byID[w.ids[2]]; se.leases.writes != 0 || se.drive.credit.total != (meta.Room{}) {
		t.Errorf("%d write leases, credit %+v", se.leases.writes, se.drive.credit.total)
	}
	w.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{{Now: 1, Op: &meta.LateAck{}}}})
	take[*meta.Evicted](w, 2)
}
