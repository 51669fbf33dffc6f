package core

import (
	"fmt"
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func trusted(*meta.Open) {}

func untrusted(f *meta.Open) {
	f.Capability.Facts.Labels = map[string]string{meta.LabelUntrusted: "true"}
}

// liarWorld has a correct session on stream 1 and a modified one on stream 2. Both keep their proofs.
type liarWorld struct {
	*world
	lastOp meta.OpID
}

func withLiar(t *testing.T, brk string, correct func(*meta.Open)) *liarWorld {
	w := &liarWorld{world: newWorld(t, brk)}
	w.keepsProofs = true
	w.step(VersionCommitted{meta.ClusterV4})
	w.open(1, correct)
	w.open(2, untrusted)
	return w
}

// ask executes an operation, and has the other session give up what is in its way.
func (w *liarWorld) ask(st StreamID, op meta.Op) *meta.Reply {
	w.t.Helper()
	w.lastOp++
	w.op(st, w.lastOp, op)
	for other := range w.sent {
		for slices.ContainsFunc(w.sent[other], func(f meta.Frame) bool { return f.FrameKind() == meta.FrameRecall }) {
			w.frame(other, &meta.Ack{Recall: take[*meta.Recall](w.world, other).ID})
		}
	}
	return take[*meta.Reply](w.world, st)
}

// proofs returns all that were sent on a stream, in order.
func (w *liarWorld) proofs(st StreamID) *meta.LeaseProofs {
	all := &meta.LeaseProofs{}
	for _, f := range w.sent[st] {
		if f, ok := f.(*meta.LeaseProofs); ok {
			all.Proofs = append(all.Proofs, f.Proofs...)
		}
	}
	return all
}

// reclaim moves the session of a stream to stream st+10.
func (w *liarWorld) reclaim(st StreamID, proofs *meta.LeaseProofs, claims meta.Reclaim) {
	w.t.Helper()
	se := w.s.sessions.byID[w.ids[st]]
	w.ids[st+10], claims.Last = se.ID, true
	w.step(StreamOpened{Stream: st + 10, KeepsProofs: true})
	w.frame(st+10, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	take[*meta.Welcome](w.world, st+10)
	w.frame(st+10, proofs)
	w.frame(st+10, &claims)
}

func (w *liarWorld) elect() {
	w.step(LostLeadership{})
	w.lead()
}

func (w *liarWorld) leaseOf(st StreamID, ino meta.Ino) meta.LeaseKind {
	if se := w.s.sessions.byID[w.ids[st]]; se != nil && !se.closing {
		return se.leaseKind(ino)
	}
	return meta.LeaseNone
}

func (w *liarWorld) log(st StreamID, ops ...meta.Op) {
	w.t.Helper()
	f := &meta.Log{First: w.s.sessions.byID[w.ids[st]].log.received + 1}
	for _, op := range ops {
		f.Records = append(f.Records, record(op))
	}
	w.frame(st, f)
}

// survivesClaim reports whether the correct session keeps a lease that the liar held before it.
func (w *liarWorld) survivesClaim(held, claimed meta.LeaseKind, order []StreamID, forge bool) bool {
	f := made(w.t, w.ask(2, mk("f")))
	w.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, f)})
	w.ask(1, &meta.Acquire{Wants: claim(held, f)})
	w.elect()
	for _, st := range order {
		proofs := w.proofs(st)
		if st == 2 && forge {
			proofs.Proofs = append(proofs.Proofs, meta.LeaseProof{Ino: f, Term: 9, Code: proofs.Proofs[0].Code})
		}
		w.reclaim(st, proofs, meta.Reclaim{Leases: claim([]meta.LeaseKind{1: held, 2: claimed}[st], f)})
	}
	return w.leaseOf(1, f) == held && (w.leaseOf(2, f) == meta.LeaseNone || max(held, claimed) == meta.LeaseRead)
}

func TestFalseLeaseClaimsLose(t *testing.T) {
	kinds := []meta.LeaseKind{meta.LeaseRead, meta.LeaseWrite}
	for _, brk := range []string{"", "U-any-proof", "U-earlier-wins", "U-writer-wins", "U-no-wait"} {
		var lost []string
		for i, correct := range []func(*meta.Open){trusted, untrusted} {
			for c := range 16 {
				held, claimed, order, forge := kinds[c&1], kinds[c>>1&1], [][]StreamID{{1, 2}, {2, 1}}[c>>2&1], c>>3 == 1
				if !withLiar(t, brk, correct).survivesClaim(held, claimed, order, forge) {
					lost = append(lost, fmt.Sprint(i, held, claimed, order, forge))
				}
			}
		}
		if (len(lost) > 0) != (brk != "") {
			t.Errorf("with rule %q broken, the lease is lost in %q", brk, lost)
		}
	}
}

// A lease that an older leader granted has no proof, so it gets one when it is reclaimed.
func TestReclaimedLeaseGetsAProof(t *testing.T) {
	w := withLiar(t, "", untrusted)
	w.elect()
	w.reclaim(1, &meta.LeaseProofs{}, meta.Reclaim{Leases: claim(meta.LeaseWrite, 1)})
	w.reclaim(2, &meta.LeaseProofs{}, meta.Reclaim{})
	w.elect()
	w.reclaim(12, &meta.LeaseProofs{}, meta.Reclaim{Leases: claim(meta.LeaseWrite, 1)})
	w.reclaim(11, w.proofs(11), meta.Reclaim{Leases: claim(meta.LeaseWrite, 1)})
	if w.leaseOf(1, 1) != meta.LeaseWrite {
		t.Error(w.notices)
	}
}

// The session that waits for another's claims is not the one that is evicted at the deadline.
func TestClaimsWaitForAllSessions(t *testing.T) {
	w := withLiar(t, "", untrusted)
	w.ask(1, wantWrite(1))
	own := groupOf(w.world, 1)
	w.elect()
	w.reclaim(1, w.proofs(1), meta.Reclaim{Leases: claim(meta.LeaseWrite, 1)})
	w.log(11, logMake(1, "f", own))
	liar := w.s.sessions.byID[w.ids[2]]
	for st := StreamID(20); w.s.sessions.byID[liar.ID] != nil; st++ { // it resumes, and never claims
		if slices.ContainsFunc(w.sent[11], func(f meta.Frame) bool { return f.FrameKind() == meta.FrameLogAck }) || st > 40 {
			t.Fatalf("after %d renewals: %s", st-20, showFrames(w.sent[11]))
		}
		w.step(StreamOpened{Stream: st})
		w.frame(st, &meta.Resume{Session: liar.ID, Epoch: liar.Epoch, Nonce: liar.Nonce})
		w.renew(11)
		w.later(5e9)
	}
	if ack := take[*meta.LogAck](w.world, 11); ack.Seq != 1 {
		t.Errorf("%+v", ack)
	}
}

func TestFalseClaimOfAFutureInode(t *testing.T) {
	for _, brk := range []string{"", "U-unverified"} {
		for _, election := range []bool{false, true} {
			w := withLiar(t, brk, trusted)
			w.ask(1, wantWrite(1))
			next := groupOf(w.world, 1)
			if election {
				w.elect()
			}
			w.reclaim(1, w.proofs(1), meta.Reclaim{Leases: claim(meta.LeaseWrite, 1)})
			w.reclaim(2, w.proofs(2), meta.Reclaim{Leases: claim(meta.LeaseRead, next)})
			w.log(11, logMake(1, "f", next))
			if created := w.leaseOf(1, next) == meta.LeaseWrite; created != (brk == "") {
				t.Errorf("rule %q broken, election %v: created is %v: %q", brk, election, created, w.notices)
			}
		}
	}
}

func TestLogCannotCreateAnotherSessionsInode(t *testing.T) {
	w := withLiar(t, "", untrusted)
	next := groupOf(w.world, 1)
	w.ask(2, wantWrite(1))
	w.hold = holdPropose
	w.log(2, logMake(1, "f", next))
	if liar := w.s.sessions.byID[w.ids[2]]; !liar.closing || liar.hasLease(next) {
		t.Error("the record was accepted")
	}
}

func TestLogNeedsTheLeasesOfRemovedInodes(t *testing.T) {
	for _, op := range []meta.Op{
		&meta.Rmdir{Parent: 1, Name: "theirs"},
		&meta.Rename{OldParent: 1, OldName: "theirs", NewParent: 1, NewName: "moved"},
		&meta.Rename{OldParent: 1, OldName: "mine", NewParent: 1, NewName: "theirs"},
	} {
		for _, brk := range []string{"", "U-no-names"} {
			w := withLiar(t, brk, untrusted)
			w.ask(2, mkdirIn(1, "mine"))
			theirs := made(t, w.ask(2, mkdirIn(1, "theirs")))
			w.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, theirs)})
			wantGrants(t, w.ask(1, wantWrite(theirs)), show64(theirs)+"w")
			w.log(2, op)
			if evicted := w.s.sessions.byID[w.ids[2]] == nil; evicted != (brk == "") {
				t.Errorf("%+v with rule %q broken: evicted is %v", op, brk, evicted)
			}
		}
	}
}

func TestLogReplacesOnlyFilesWithALease(t *testing.T) {
	for _, leased := range []bool{true, false} {
		w := withLiar(t, "", trusted)
		w.apply(&state.Entry{Items: []state.Item{{Internal: &state.RaiseVersion{Version: meta.GateDrafts}}}})
		old, own := made(t, w.ask(2, mk("old"))), groupOf(w.world, 2)
		if !leased {
			w.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, old)})
		}
		w.log(2, &meta.Make{Ino: own, Parent: 1, Mode: meta.ModeRegular | meta.MakeUnnamed | 0o644, Excl: true}, &meta.Link{Ino: own, Parent: 1, Name: "old", Replace: true})
		if se := w.s.sessions.byID[w.ids[2]]; (se != nil && se.LastLogSeq == 2) != leased {
			t.Errorf("with a lease: %v; %+v: %q", leased, se, w.notices)
		}
	}
}

func TestNamesInFlightAreResolved(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.ask(2, mk("old"))
	own := groupOf(w.world, 2)
	w.hold = holdPropose
	w.log(2, logMake(1, "a", own), &meta.Rename{OldParent: 1, OldName: "old", NewParent: 1, NewName: "b"})
	w.log(2, &meta.Link{Ino: own, Parent: 1, Name: "c"}, &meta.Rename{OldParent: 1, OldName: "a", NewParent: 1, NewName: "b"})
	w.log(2, &meta.Unlink{Parent: 1, Name: "b"}, &meta.Unlink{Parent: 1, Name: "c"})
	w.release()
	if se := w.s.sessions.byID[w.ids[2]]; se == nil || se.LastLogSeq != 6 || len(se.log.names) > 0 {
		t.Errorf("%+v: %q", se, w.notices)
	}
}

// The state has the last word, because a session's own operation can change a name after the leader's check.
func TestStateChecksRemovedNames(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.ask(2, mkdirIn(1, "d"))
	theirs := made(t, w.ask(2, mkdirIn(1, "theirs")))
	w.hold = holdPropose
	w.op(2, 100, &meta.Rename{OldParent: 1, OldName: "theirs", NewParent: 1, NewName: "d"})
	w.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, theirs)})
	w.log(2, &meta.Rmdir{Parent: 1, Name: "d"})
	w.release()
	if ack := take[*meta.LogAck](w.world, 2); !ack.Refused {
		t.Errorf("%+v", ack)
	}
}

func TestLogCannotMoveDirectoriesOrTakeOverFiles(t *testing.T) {
	for _, lie := range []func(to, own meta.Ino) meta.Op{
		func(to, _ meta.Ino) meta.Op {
			return &meta.Rename{OldParent: 1, OldName: "d", NewParent: to, NewName: "d"}
		},
		func(_, own meta.Ino) meta.Op {
			return &meta.Make{Parent: 1, Name: "f", Ino: own, Mode: meta.ModeRegular}
		},
	} {
		w := withLiar(t, "", trusted)
		w.ask(2, mkdirIn(1, "d"))
		w.ask(2, mk("f"))
		w.log(2, lie(made(t, w.ask(2, mkdirIn(1, "to"))), groupOf(w.world, 2)))
		if ack := take[*meta.LogAck](w.world, 2); !ack.Refused {
			t.Errorf("%+v: %+v", lie(0, 0), ack)
		}
	}
}

// Another session must not get an inode while the liar's records of it are in flight.
func TestLeaseOutlastsItsRecords(t *testing.T) {
	for name, giveUp := range map[string]func(*liarWorld){
		"release": func(w *liarWorld) { w.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, 1)}) },
		"reclaim": func(w *liarWorld) { w.frame(2, &meta.Reclaim{Last: true}) },
		"ack": func(w *liarWorld) {
			w.op(1, 100, mk("g"))
			w.frame(2, &meta.Ack{Recall: take[*meta.Recall](w.world, 2).ID})
		},
	} {
		for _, brk := range []string{"", "U-early-ack"} {
			w := withLiar(t, brk, trusted)
			w.ask(2, wantWrite(1))
			own := groupOf(w.world, 2)
			w.hold = holdPropose
			w.log(2, logMake(1, "f", own))
			giveUp(w)
			if kept := w.leaseOf(2, 1) == meta.LeaseWrite; kept != (brk == "" || name == "reclaim") {
				t.Errorf("%s with rule %q broken: kept is %v", name, brk, kept)
			}
			w.release()
			if w.leaseOf(2, 1) == meta.LeaseWrite {
				t.Errorf("%s: the lease is never lowered", name)
			}
		}
	}
}

func TestFalseLockClaimsEvictNobodyElse(t *testing.T) {
	for _, correct := range []func(*meta.Open){trusted, untrusted} {
		for _, order := range [][]StreamID{{1, 2, 11}, {2, 1, 11}} {
			w := withLiar(t, "", correct)
			w.ask(1, wantWrite(1))
			lock := posixLock(1, meta.LockExcl, 0, 10)
			lock.Ino = 1
			w.elect()
			for _, st := range order {
				w.reclaim(st, &meta.LeaseProofs{}, meta.Reclaim{Locks: []meta.FileLock{lock}})
			}
			w.frame(12, &meta.Close{})
			w.open(3)
			wantLock(t, w.call(3, 1, &meta.SetLock{Lock: lock}), errs.WouldBlock)
		}
	}
}

// The holder of a write lease reports a lock that it granted after the liar claimed that lock.
func TestFalseClaimOfADelegatedLock(t *testing.T) {
	for _, election := range []bool{false, true} {
		w := withLiar(t, "", untrusted)
		lock := posixLock(1, meta.LockExcl, 0, 10)
		lock.Ino = made(t, w.ask(1, mk("f")))
		w.ask(1, &meta.SetLock{Lock: meta.FileLock{Ino: lock.Ino}})
		proofs := w.proofs(1)
		if election {
			w.elect()
			proofs.LocalLocks = []meta.Ino{lock.Ino}
		}
		w.reclaim(1, proofs, meta.Reclaim{Leases: claim(meta.LeaseWrite, lock.Ino)})
		w.reclaim(2, w.proofs(2), meta.Reclaim{Locks: []meta.FileLock{lock}})
		wantLock(t, w.ask(11, &meta.SetLock{Lock: lock}), 0)
	}
}

func TestLabelNeedsVersion4AndProofsToWorkLocally(t *testing.T) {
	for _, version := range []meta.ClusterVersion{meta.ClusterV3, meta.ClusterV4} {
		w := newWorld(t, "")
		w.keepsProofs = version == meta.ClusterV3
		w.step(VersionCommitted{version})
		w.open(2, untrusted)
		wantGrants(t, w.call(2, 1, wantWrite(1)), "1r")
		w.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{record(&meta.SetAttr{Ino: 1})}})
		take[*meta.Evicted](w, 2)
	}
}

func TestLocksAreBounded(t *testing.T) {
	need.Time(t)
	w := withLiar(t, "", trusted)
	var files []meta.Ino
	for i := range 256 {
		files = append(files, made(t, w.ask(2, mk(fmt.Sprint(i)))))
	}
	se, held := w.s.sessions.byID[w.ids[2]], 0
	for ; se.stream != nil && held < 2*maxLocks; held++ {
		lock := posixLock(1, meta.LockExcl, uint64(2*held), uint64(2*held))
		lock.Ino = files[held%len(files)]
		w.lastOp++
		w.op(2, w.lastOp, &meta.SetLock{Lock: lock})
		clear(w.sent)
	}
	if held <= maxLocks || held > maxLocks+maxLocks/16 {
		t.Errorf("the session has taken %d locks", held)
	}
}

func TestLogInFlightIsBounded(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.ask(2, wantWrite(1))
	se := w.s.sessions.byID[w.ids[2]]
	w.hold = holdPropose
	batch := slices.Repeat([]meta.LogRecord{record(&meta.SetXattr{Ino: 1, Name: "user.a", Value: make([]byte, 256)})}, 512)
	for first := uint64(1); se.stream != nil; first += 512 {
		w.frame(2, &meta.Log{First: first, Records: batch})
		if se.log.inFlight > maxRecordsInFlight || first > 1<<20 {
			t.Fatalf("%d of %d records are in flight, and the stream is still open", se.log.inFlight, first)
		}
	}
	if se.closing {
		t.Error("the session has ended, so a correct client would lose its log")
	}
}

func TestLogExceedsAQuotaByItsCreditAtMost(t *testing.T) {
	for _, quota := range []state.Internal{
		&state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 200},
		&state.SetDirQuota{SetQuota: state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 200}, Path: "/d"},
	} {
		w := withLiar(t, "", trusted)
		dir := made(t, w.ask(2, mkdirIn(1, "d")))
		w.frame(1, &meta.Close{})
		w.frame(2, &meta.Close{})
		w.submit(quota)
		for st := StreamID(3); st < 6; st++ { // a new session does not start a new overdraft
			w.open(st, untrusted)
			w.frame(st, &meta.Credit{Files: 1000})
			credit := take[*meta.Credited](w.world, st).Files
			w.frame(st, &meta.Credit{Groups: 1, Held: meta.Room{Files: 1 << 40}})
			own := meta.Ino(take[*meta.Credited](w.world, st).FirstGroup << meta.SlotBits)
			w.ask(st, wantWrite(dir))
			for i := 0; i < 1000 && w.s.sessions.byID[w.ids[st]] != nil; i++ {
				w.log(st, logMake(dir, fmt.Sprint(st, "-", i), own+meta.Ino(i)))
			}
			res, _ := state.Read(w.db.View(), 1, &meta.StatFS{})
			if files := res.(*meta.StatFSResult).Files; files > 302 || st == 3 && files < 200+credit || st == 3 && credit == 0 {
				t.Errorf("%T: %d files after session %d, which had credit for %d", quota, files, st, credit)
			}
		}
	}
}

func TestUnreturnedCreditDelaysOthersForOneTTL(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.frame(2, &meta.Credit{Files: 1})
	take[*meta.Credited](w.world, 2)
	w.submit(&state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 200})
	w.frame(1, &meta.Credit{})
	for i := range 5 {
		w.frame(2, &meta.Credit{Held: meta.Room{Files: 1 << 40}})
		if r := w.ask(1, mk(fmt.Sprint(i))); (r.Outcome.Err == nil) != (i >= 3) {
			t.Errorf("after %d s: %v", 5*i, r.Outcome.Err)
		}
		w.renew(1, 2)
		w.later(5e9)
	}
}

// The log of such a session is never applied, so an acknowledged recall would wait for ever.
func TestInvalidRecordEndsTheSession(t *testing.T) {
	w := withLiar(t, "", trusted)
	f := made(t, w.ask(2, mk("f")))
	w.log(2, &meta.Write{Ino: f, Extents: []meta.Extent{{Kind: meta.ExtentBlock, Len: 1, Block: [16]byte{1}}}})
	if w.s.sessions.byID[w.ids[2]] != nil {
		t.Fatalf("the session goes on: %s", showFrames(w.sent[2]))
	}
	if ack := take[*meta.LogAck](w.world, 2); !ack.Refused {
		t.Errorf("%+v", ack)
	}
}

func TestRecallOfAnUntrustedSessionHasALimit(t *testing.T) {
	for name, stall := range map[string]func(w *liarWorld, recall uint64){
		"progress": func(w *liarWorld, recall uint64) { w.frame(2, &meta.Renew{Progress: []uint64{recall}}) },
		"reclaim": func(w *liarWorld, _ uint64) {
			w.frame(2, &meta.Renew{})
			w.frame(2, &meta.Reclaim{Leases: claim(meta.LeaseWrite, 1), Last: true})
		},
	} {
		w := withLiar(t, "", trusted)
		w.ask(2, wantWrite(1))
		w.op(1, 100, &meta.GetAttr{Ino: 1})
		recall, start, limit := take[*meta.Recall](w.world, 2).ID, w.now, 20*w.s.cfg.TTL
		for w.leaseOf(2, 1) == meta.LeaseWrite && w.now <= start+limit {
			stall(w, recall)
			w.renew(1)
			w.later(5e9)
		}
		if w.now != start+limit {
			t.Fatalf("%s: the lease is %v after %d s", name, w.leaseOf(2, 1), (w.now-start)/1e9)
		}
		take[*meta.Reply](w.world, 1)
	}
}

// The liar acknowledges each recall in time, but has a new write lease by then.
func TestBarrierWaitsForAnUntrustedSessionOnlySoLong(t *testing.T) {
	w := withLiar(t, "", trusted)
	dir, own := meta.RootIno, groupOf(w.world, 2)
	w.ask(2, wantWrite(dir))
	w.submit(&state.SetDirQuota{SetQuota: state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 1000}, Path: "/"})
	for start := w.now; w.s.sessions.drives[1].barrier.isActive(); dir, own = own, own+1 {
		if w.now > start+20*w.s.cfg.TTL {
			t.Fatal("the barrier still waits")
		}
		w.renew(1, 2)
		w.later(5e9)
		w.log(2, &meta.Make{Ino: own, Parent: dir, Name: "d", Mode: meta.ModeDir | 0o755, Excl: true})
		w.frame(2, &meta.Ack{Recall: take[*meta.Recall](w.world, 2).ID})
	}
}

// Otherwise one new session after another could hold up a barrier.
func TestClaimOfANewInodeNeedsAWriteLease(t *testing.T) {
	for _, writer := range []bool{false, true} {
		w := withLiar(t, "", trusted)
		own := groupOf(w.world, 2)
		if writer {
			w.ask(2, wantWrite(1))
		}
		w.reclaim(2, w.proofs(2), meta.Reclaim{Leases: claim(meta.LeaseWrite, 1, own)})
		if got := w.leaseOf(2, own); (got == meta.LeaseWrite) != writer {
			t.Errorf("with a write lease on the parent %v: the lease is %v", writer, got)
		}
	}
}

// openKeyless opens a session without the cluster key or a label.
func (w *liarWorld) openKeyless(st StreamID, token byte, keepsProofs bool) {
	w.step(StreamOpened{Stream: st, Keyless: true, KeepsProofs: keepsProofs})
	f := &meta.Open{Nonce: [16]byte{1, byte(st), byte(st >> 8)}, Capability: meta.Capability{Drive: 1, Path: "/"}, Leases: true}
	f.Capability.Facts.ID = meta.TokenID{token}
	w.frame(st, f)
}

// A released mount with a token keeps no proofs. Whatever write lease it is granted, it keeps in an election.
func TestReleasedClientLosesNoWriteLease(t *testing.T) {
	for c := range 8 {
		liarFirst, liarProves, order := c&1 == 1, c>>1&1 == 1, [][]StreamID{{1, 2}, {2, 1}}[c>>2]
		w := &liarWorld{world: newWorld(t, "")}
		w.step(VersionCommitted{meta.ClusterV4})
		open := func(st StreamID) {
			w.openKeyless(st, byte(st), st == 2 && liarProves)
			w.ids[st] = take[*meta.Welcome](w.world, st).Session
		}
		want := meta.LeaseWrite
		if liarFirst {
			open(2)
			w.ask(2, wantWrite(1))
			w.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, 1)})
			want = meta.LeaseRead
		}
		open(1)
		w.ask(1, wantWrite(1))
		if got := w.leaseOf(1, 1); got != want {
			t.Errorf("case %d: the released client is granted %v", c, got)
		}
		if liarFirst {
			continue
		}
		open(2)
		w.elect()
		for _, st := range order {
			se := w.s.sessions.byID[w.ids[st]]
			w.step(StreamOpened{Stream: st + 10, Keyless: true, KeepsProofs: st == 2 && liarProves})
			w.frame(st+10, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
			w.frame(st+10, &meta.Reclaim{Leases: claim(meta.LeaseWrite, 1), Last: true})
		}
		if w.leaseOf(1, 1) != meta.LeaseWrite || w.leaseOf(2, 1) != meta.LeaseNone {
			t.Errorf("case %d: %v", c, w.notices)
		}
	}
}

func TestSessionsOfATokenAreBounded(t *testing.T) {
	w := &liarWorld{world: newWorld(t, "")}
	for st := range StreamID(maxTokenSessions) {
		w.openKeyless(st+1, 1, true)
		take[*meta.Welcome](w.world, st+1)
	}
	w.openKeyless(2000, 1, true)
	if refusal := take[*meta.Evicted](w.world, 2000); refusal.Err.Kind != errs.Busy || len(w.s.sessions.all) != maxTokenSessions {
		t.Errorf("%v, with %d sessions", refusal.Err, len(w.s.sessions.all))
	}
	w.openKeyless(2001, 2, true)
	take[*meta.Welcome](w.world, 2001)
	w.frame(1, &meta.Close{})
	w.openKeyless(2002, 1, true)
	take[*meta.Welcome](w.world, 2002)
}

// MCP, REST and S3 take no leases, but lock a file while they replace it.
func TestSessionWithoutLeasesReclaimsItsLock(t *testing.T) {
	w := withLiar(t, "", func(f *meta.Open) { untrusted(f); f.Leases = false })
	lock := posixLock(1, meta.LockExcl, 0, 10)
	lock.Ino = meta.RootIno
	wantLock(t, w.ask(1, &meta.SetLock{Lock: lock}), 0)
	w.elect()
	w.reclaim(2, &meta.LeaseProofs{}, meta.Reclaim{})
	w.op(12, 50, &meta.SetLock{Lock: lock})
	w.reclaim(1, &meta.LeaseProofs{}, meta.Reclaim{Locks: []meta.FileLock{lock}})
	wantLock(t, take[*meta.Reply](w.world, 12), errs.WouldBlock)
}
