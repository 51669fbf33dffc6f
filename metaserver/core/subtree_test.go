package core

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// subtreeWorld is a world in which session 1 has the whole drive, and session 2 /alpha.
type subtreeWorld struct {
	*world
	alpha, own   meta.Ino // the subtree and a file in it
	beta, secret meta.Ino // a directory and a file outside
}

func newSubtreeWorld(t *testing.T) *subtreeWorld {
	p := &subtreeWorld{world: newWorld(t, "")}
	p.open(9, func(o *meta.Open) { o.Leases = false })
	p.alpha = made(t, p.call(9, 1, mkdirIn(1, "alpha")))
	p.beta = made(t, p.call(9, 2, mkdirIn(1, "beta")))
	p.own = made(t, p.call(9, 3, fileIn(p.alpha, "own")))
	p.secret = made(t, p.call(9, 4, fileIn(p.beta, "secret")))
	p.world.open(1)
	p.enter(2)
	p.later(3e9)
	return p
}

// enter opens a session that is confined to /alpha.
func (p *subtreeWorld) enter(st StreamID) {
	p.t.Helper()
	p.world.open(st, func(o *meta.Open) { o.Capability.Path = "/alpha" })
}

// elect starts the term of a new leader, and closes all streams. Only the session that made the files comes back.
func (p *subtreeWorld) elect() {
	p.t.Helper()
	for st := range p.ids {
		p.s.Step(p.now, StreamClosed{st})
	}
	p.step(LostLeadership{})
	p.sent = map[StreamID][]meta.Frame{}
	p.lead()
	p.resume(9, 19)
}

func fileIn(dir meta.Ino, name string) *meta.Make {
	return &meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular | 0o644, Excl: true}
}

func claim(kind meta.LeaseKind, inos ...meta.Ino) (list []meta.Grant) {
	for _, ino := range inos {
		list = append(list, meta.Grant{Ino: ino, Kind: kind})
	}
	return list
}

// holds fails unless a session has a lease.
func (w *world) holds(st StreamID, ino meta.Ino, want meta.LeaseKind) {
	w.t.Helper()
	if got := w.s.Lease(w.ids[st], ino); got != want {
		w.t.Errorf("session %d holds inode %d as %d, not %d", st, ino, got, want)
	}
}

// An operation on an inode outside the subtree neither recalls its leases nor delays its
// holder.
func TestNoRecallOutsideTheSubtree(t *testing.T) {
	p := newSubtreeWorld(t)
	lock := meta.FileLock{Ino: p.secret, Kind: meta.LockExcl, End: meta.LockEOF}
	for i, op := range []meta.Op{
		&meta.GetAttr{Ino: p.secret}, &meta.Lookup{Parent: p.beta, Name: "secret"}, &meta.Lookup{Parent: p.beta, Name: "none"},
		&meta.ReadDir{Dir: p.beta, Limit: 9, Plus: true}, &meta.ReadMap{Ino: p.secret, Len: 1}, &meta.ListXattr{Ino: p.secret},
		&meta.GetXattr{Ino: p.secret, Name: "user.x"}, &meta.Readlink{Ino: p.secret},
		&meta.SetLock{Lock: lock}, &meta.SetLock{Lock: lock, Wait: true}, &meta.GetLock{Lock: lock},
		fileIn(p.beta, "x"), &meta.Make{Parent: p.beta, Name: "secret", Mode: meta.ModeRegular},
		&meta.Unlink{Parent: p.beta, Name: "secret"}, &meta.Rmdir{Parent: 1, Name: "beta"},
		&meta.Link{Ino: p.secret, Parent: p.alpha, Name: "mine"}, &meta.Link{Ino: p.own, Parent: p.beta, Name: "gift"},
		&meta.Rename{OldParent: p.beta, OldName: "secret", NewParent: p.alpha, NewName: "mine"},
		&meta.Rename{OldParent: p.alpha, OldName: "own", NewParent: p.beta, NewName: "gift"},
		&meta.SetAttr{Ino: p.secret, Set: meta.SetMode, Mode: 0o777}, &meta.SetXattr{Ino: p.secret, Name: "user.x", Value: []byte("x")},
		&meta.RemoveXattr{Ino: p.secret, Name: "user.x"}, &meta.Write{
			Ino: p.secret, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}},
		},
		wantWrite(p.secret), wantWrite(p.beta), wantWrite(p.own, p.secret),
		&meta.Acquire{Wants: claim(meta.LeaseRead, p.secret, p.beta)},
	} {
		id := meta.OpID(10 + i)
		p.call(1, id, wantWrite(p.beta, p.secret))
		p.holds(1, p.secret, meta.LeaseWrite)
		looked := p.s.sessions.drive(1).contention.inodes[p.beta]
		r := p.call(2, id, op)
		p.nothing(1)
		if err := r.Outcome.Err; err == nil && op.Kind() != meta.KindAcquire || err != nil && err.Kind != errs.Access {
			t.Errorf("%T: %+v", op, r.Outcome)
		}
		if x := p.s.sessions.drive(1).contention.inodes[p.beta]; x != looked || x != nil && x.lastReader == p.ids[2] {
			t.Errorf("%T counts as a look at the directory: %+v", op, x)
		}
		for _, g := range r.Grants {
			if g.Ino != p.own {
				t.Errorf("%T is granted inode %d", op, g.Ino)
			}
		}
	}
	if n := len(p.s.sessions.drive(1).latches.byKey); n != 0 {
		t.Errorf("%d latches are held", n)
	}
}

// While an operation waits for an inode inside the subtree, it latches none outside.
func TestNoLatchOutside(t *testing.T) {
	for name, op := range map[string]func(p *subtreeWorld) meta.Op{
		"rename": func(p *subtreeWorld) meta.Op {
			return &meta.Rename{OldParent: 1, OldName: "x", NewParent: p.alpha, NewName: "own"}
		},
		"acquire": func(p *subtreeWorld) meta.Op { return wantWrite(1, p.own) },
	} {
		p := newSubtreeWorld(t)
		p.enter(3) // accomplices: one does not answer what the other asks
		p.enter(4)
		p.call(3, 1, wantWrite(p.own))
		p.op(4, 1, &meta.Unlink{Parent: p.alpha, Name: "own"})
		p.wantRecall(3, show64(p.own)+" release")
		p.op(2, 1, op(p))
		if r := p.call(1, 1, mk("x")); r.Outcome.Err != nil {
			t.Errorf("%s: %v", name, r.Outcome.Err)
		}
	}
}

// An inode that is moved out of the subtree while an operation waits is not recalled
// afterwards.
func TestSubtreeCheckGoesStale(t *testing.T) {
	for _, move := range []string{"dir", "f"} {
		p := newSubtreeWorld(t)
		dir := made(t, p.call(9, 10, mkdirIn(p.alpha, "dir")))
		f := made(t, p.call(9, 11, fileIn(dir, "f")))
		p.later(3e9)
		p.hold = holdPropose
		from := map[string]meta.Ino{"dir": p.alpha, "f": dir}[move]
		p.op(9, 12, &meta.Rename{OldParent: from, OldName: move, NewParent: p.beta, NewName: move})
		p.op(9, 13, &meta.SetAttr{Ino: f, Set: meta.SetMode, Mode: 0o600})
		p.op(2, 1, &meta.SetAttr{Ino: f, Set: meta.SetMode, Mode: 0o644}) // waits for the latch of f
		p.nothing(2)
		looks := p.s.stats.Looks
		p.release()
		if r := take[*meta.Reply](p.world, 2); r.Outcome.Err == nil || r.Outcome.Err.Kind != errs.Access {
			t.Errorf("%s: %+v", move, r.Outcome)
		}
		if p.s.stats.Looks == looks {
			t.Errorf("%s: others would have been asked for what is out of reach", move)
		}
	}
}

// A refusal stands even if the inode is moved into the subtree before the refusal is
// applied.
func TestRefusalStands(t *testing.T) {
	p := newSubtreeWorld(t)
	p.hold = holdPropose
	p.op(9, 10, &meta.Rename{OldParent: p.beta, OldName: "secret", NewParent: p.alpha, NewName: "mine"})
	p.op(2, 1, &meta.SetAttr{Ino: p.secret, Set: meta.SetMode, Mode: 0o777})
	p.release()
	if r := take[*meta.Reply](p.world, 2); r.Outcome.Err == nil || r.Outcome.Err.Kind != errs.Access {
		t.Errorf("%+v", r.Outcome)
	}
	if r := p.call(2, 2, &meta.SetAttr{Ino: p.secret, Set: meta.SetMode, Mode: 0o777}); r.Outcome.Err != nil {
		t.Error(r.Outcome.Err)
	}
}

// An operation may refer to an inode that the session's own log is about to create.
func TestOperationsBehindTheLog(t *testing.T) {
	p := newSubtreeWorld(t)
	first := groupOf(p.world, 2)
	p.call(2, 1, wantWrite(p.alpha))
	p.hold = holdPropose
	p.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(p.alpha, "x", first))}})
	p.frame(2, &meta.OpFrame{ID: 2, After: 1, Op: &meta.SetAttr{Ino: first, Set: meta.SetMode, Mode: 0o600}})
	p.release()
	if r := take[*meta.Reply](p.world, 2); r.Outcome.Err != nil {
		t.Error(r.Outcome.Err)
	}
}

// After a mere subtree check, the name must still be looked up if another session has
// taken a lease since.
func TestSubtreeCheckIsNoLookup(t *testing.T) {
	p := newSubtreeWorld(t)
	p.world.open(3)
	p.hold = func(ef Effect) bool {
		r, _ := ef.(Read)
		a, ok := r.Op.(*meta.Acquire)
		return ok && a.Wants[0].Ino == p.alpha
	}
	p.op(3, 1, wantWrite(p.alpha)) // has the latch of the directory
	p.op(2, 1, &meta.Make{Parent: p.alpha, Name: "own", Mode: meta.ModeRegular})
	p.call(1, 1, wantWrite(p.own))
	p.release()
	p.wantRecall(1, show64(p.own)+" release")
}

// A leader that knows a session accepts only the claims that it granted.
func TestFalseClaimsAtTheSameLeader(t *testing.T) {
	p := newSubtreeWorld(t)
	first := groupOf(p.world, 2)
	p.call(2, 1, &meta.GetAttr{Ino: p.own})
	p.step(StreamClosed{2})
	p.step(StreamOpened{Stream: 12})
	se := p.s.sessions.byID[p.ids[2]]
	p.frame(12, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	p.ids[12] = se.ID
	p.frame(12, &meta.Reclaim{
		Leases: append(claim(meta.LeaseWrite, p.secret, p.alpha, first), claim(meta.LeaseRead, p.beta, p.own)...),
		Locks:  []meta.FileLock{{Ino: p.secret, Kind: meta.LockExcl, End: meta.LockEOF}, {Ino: first, Kind: meta.LockExcl, End: meta.LockEOF}},
		Last:   true,
	})
	p.holds(12, p.secret, meta.LeaseNone)
	p.holds(12, p.beta, meta.LeaseNone)
	p.holds(12, p.alpha, meta.LeaseNone) // it may, and did not
	p.holds(12, p.own, meta.LeaseRead)
	p.holds(12, first, meta.LeaseWrite) // its log will bring it
	if n := p.s.sessions.drive(1).locks.table.Len(); n != 1 {
		t.Errorf("files with locks: %d, not the new one alone", n)
	}
	p.wantRecall(12, fmt.Sprintf("%d release; %d release; %d release", p.alpha, p.beta, p.secret))
	// Nothing waits for the Ack.
	if r := p.call(1, 1, &meta.Rename{OldParent: p.beta, OldName: "secret", NewParent: p.beta, NewName: "x"}); r.Outcome.Err != nil {
		t.Error(r.Outcome.Err)
	}
}

// A new leader checks claims against the state. A false claim does not evict the real
// holder.
func TestFalseClaimsAtANewLeader(t *testing.T) {
	p := newSubtreeWorld(t)
	honest := groupOf(p.world, 1)
	own := groupOf(p.world, 2)
	p.elect()
	lie := append(claim(meta.LeaseWrite, p.secret, p.beta, honest, own), claim(meta.LeaseRead, p.own, p.alpha)...)
	p.resume(2, 12, lie...)
	p.resume(1, 11, claim(meta.LeaseWrite, p.secret, p.beta, honest)...)
	for _, ino := range []meta.Ino{p.secret, p.beta, honest} {
		p.holds(11, ino, meta.LeaseWrite)
		p.holds(12, ino, meta.LeaseNone)
	}
	p.holds(12, own, meta.LeaseWrite)
	p.holds(12, p.own, meta.LeaseRead)
	p.frame(11, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(p.beta, "x", honest))}})
	if a := take[*meta.LogAck](p.world, 11); a.Refused {
		t.Error(a.Err)
	}
}

// A release on the old stream takes effect when the log is applied, even during the check
// of the claims.
func TestClaimRacesWithTheLog(t *testing.T) {
	p := newSubtreeWorld(t)
	first := groupOf(p.world, 2)
	p.call(2, 1, wantWrite(p.own))
	p.op(9, 10, &meta.Rename{OldParent: p.alpha, OldName: "own", NewParent: p.beta, NewName: "own"})
	rec := p.wantRecall(2, show64(p.own)+" release")
	p.hold = holdPropose
	p.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{record(&meta.SetAttr{Ino: p.own, Set: meta.SetMode})}})
	p.frame(2, &meta.Ack{Recall: rec.ID, LogSeq: 1})
	p.step(StreamClosed{2})
	holdProof := func(ef Effect) bool { _, ok := ef.(Prove); return ok }
	p.hold = func(ef Effect) bool { return holdPropose(ef) || holdProof(ef) }
	p.resume(2, 12, claim(meta.LeaseWrite, p.own, first)...) // its log changes both
	p.hold = holdProof
	p.run()
	take[*meta.Reply](p.world, 9) // it has been moved
	p.release()
	p.holds(12, p.own, meta.LeaseNone)
	p.holds(12, first, meta.LeaseWrite)
}

// The same holds at a new leader, if another session has reclaimed its leases and moved
// the inode.
func TestClaimRacesWithAMove(t *testing.T) {
	p := newSubtreeWorld(t)
	p.elect()
	p.resume(1, 11, claim(meta.LeaseWrite, p.own, p.alpha, p.beta)...)
	p.hold = func(ef Effect) bool { _, ok := ef.(Prove); return ok }
	p.resume(2, 12, claim(meta.LeaseRead, p.own)...)
	ef := p.queue[0].(Prove)
	p.queue = nil
	places, err := state.Locate(p.db.View(), ef.Drive, ef.Subtree, ef.Inos)
	if err != nil || len(places) != 1 || places[0] != state.Inside {
		t.Fatal(places, err)
	}
	move := &meta.Rename{OldParent: p.alpha, OldName: "own", NewParent: p.beta, NewName: "own"}
	p.frame(11, &meta.Log{First: 1, Records: []meta.LogRecord{record(move)}})
	p.frame(11, &meta.Release{LogSeq: 1, Leases: claim(meta.LeaseNone, p.own)})
	p.step(Proven{Token: ef.Token, Places: places})
	p.holds(12, p.own, meta.LeaseNone)
}

// Frames after the claims, except renewals, wait until those are checked.
func TestFramesBehindClaims(t *testing.T) {
	p := newSubtreeWorld(t)
	own := groupOf(p.world, 2)
	p.elect()
	p.hold = func(ef Effect) bool { _, ok := ef.(Prove); return ok }
	p.resume(2, 12, claim(meta.LeaseWrite, p.alpha)...)
	p.frame(12, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(p.alpha, "x", own))}})
	p.op(12, 1, &meta.Lookup{Parent: p.alpha, Name: "x"})
	p.frame(12, &meta.Renew{Seq: 5})
	take[*meta.Renewed](p.world, 12)
	p.nothing(12)
	p.resume(1, 11)
	p.op(11, 1, &meta.GetAttr{Ino: p.own})
	p.nothing(11) // session 2's leases are still unknown
	p.release()
	if a := take[*meta.LogAck](p.world, 12); a.Refused || a.Seq != 1 {
		t.Errorf("%+v", a)
	}
	if got := made(t, take[*meta.Reply](p.world, 12)); got != own {
		t.Errorf("found inode %d", got)
	}
	take[*meta.Reply](p.world, 11)
}

// If the stream breaks during the check, or the state cannot be read, the session reclaims
// again.
func TestProofsThatFail(t *testing.T) {
	p := newSubtreeWorld(t)
	p.elect()
	p.hold = func(ef Effect) bool { _, ok := ef.(Prove); return ok }
	p.resume(2, 12, claim(meta.LeaseWrite, p.own)...)
	p.step(StreamClosed{12})
	p.release()
	p.holds(2, p.own, meta.LeaseNone)
	p.hold = func(ef Effect) bool { _, ok := ef.(Prove); return ok }
	p.resume(2, 13, claim(meta.LeaseWrite, p.own)...)
	tok := p.queue[0].(Prove).Token
	p.queue = nil
	p.step(Proven{Token: tok, Err: errs.E("store", errs.IO, "", nil)})
	if p.s.streams.byID[13] != nil || p.s.sessions.byID[p.ids[2]].leasesKnown {
		t.Fatal("the session counts as declared")
	}
	p.hold = nil
	p.resume(2, 14, claim(meta.LeaseWrite, p.own)...)
	p.holds(2, p.own, meta.LeaseWrite)
}

// A correct client may hold a lease on a file that it removed from its subtree itself. The
// lease is recalled and the session survives. Its lock on the file ends with the leader
// that granted it.
func TestHonestClaimsOutside(t *testing.T) {
	p := newSubtreeWorld(t)
	p.call(9, 10, &meta.Link{Ino: p.own, Parent: p.beta, Name: "own"})
	p.later(3e9)
	p.call(2, 1, &meta.GetAttr{Ino: p.own})
	lock := meta.FileLock{Ino: p.own, Owner: 1, Kind: meta.LockExcl, End: meta.LockEOF}
	p.call(2, 2, &meta.SetLock{Lock: lock})
	wantGrants(t, p.call(2, 3, &meta.Unlink{Parent: p.alpha, Name: "own"}), fmt.Sprintf("%dw %d-", p.alpha, p.own))
	p.holds(2, p.own, meta.LeaseWrite)
	p.elect()
	se := p.s.sessions.byID[p.ids[2]]
	p.step(StreamOpened{Stream: 12})
	p.frame(12, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	p.frame(12, &meta.Reclaim{Leases: claim(meta.LeaseWrite, p.own), Locks: []meta.FileLock{lock}, Last: true})
	rec := p.wantRecall(12, show64(p.own)+" release")
	p.frame(12, &meta.Ack{Recall: rec.ID})
	p.resume(1, 11)
	if r := p.call(11, 1, &meta.SetLock{Lock: lock}); r.Outcome.Err != nil {
		t.Error(r.Outcome.Err)
	}
	for range 2 { // beyond the time that an answer may take
		p.later(10e9)
		p.renew(12)
	}
}

// A rename that moves a directory out of a subtree waits for all sessions to reclaim, even
// if its own session has write leases on both directories.
func TestLeavingWaitsForDeclarations(t *testing.T) {
	p := newSubtreeWorld(t)
	dir := made(t, p.call(9, 10, mkdirIn(p.alpha, "dir")))
	f := made(t, p.call(9, 11, fileIn(dir, "f")))
	p.elect()
	p.resume(1, 11, claim(meta.LeaseWrite, p.alpha, p.beta, dir)...)
	p.op(11, 1, &meta.Rename{OldParent: p.alpha, OldName: "dir", NewParent: p.beta, NewName: "dir"})
	p.nothing(11)
	p.resume(2, 12, claim(meta.LeaseRead, f)...)
	rec := p.wantRecall(12, show64(f)+" release")
	p.nothing(11)
	p.frame(12, &meta.Ack{Recall: rec.ID})
	take[*meta.Reply](p.world, 11)
	p.holds(12, f, meta.LeaseNone)
}

// A log may not use another session's inode numbers.
func TestLogTakesNumbersOfOthers(t *testing.T) {
	p := newSubtreeWorld(t)
	first := groupOf(p.world, 1)
	p.call(1, 1, wantWrite(p.beta))
	p.call(2, 1, wantWrite(p.alpha))
	p.hold = holdPropose
	p.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(p.alpha, "x", first))}})
	p.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(p.beta, "x", first))}})
	p.release()
	take[*meta.Evicted](p.world, 2)
	if a := take[*meta.LogAck](p.world, 1); a.Refused {
		t.Error(a.Err)
	}
}

// A file that has left the subtree can still be unlocked.
func TestUnlockOutside(t *testing.T) {
	p := newSubtreeWorld(t)
	lock := meta.FileLock{Ino: p.own, Owner: 1, Kind: meta.LockExcl, End: meta.LockEOF}
	p.call(9, 10, &meta.GetAttr{Ino: p.own})
	p.call(2, 1, &meta.SetLock{Lock: lock})
	p.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, p.own)})
	p.call(9, 11, &meta.Rename{OldParent: p.alpha, OldName: "own", NewParent: p.beta, NewName: "own"})
	wantLock(t, p.call(1, 1, &meta.SetLock{Lock: lock}), errs.WouldBlock)
	off := lock
	off.Kind = meta.Unlocked
	r := p.call(2, 2, &meta.SetLock{Lock: off})
	wantLock(t, r, 0)
	wantGrants(t, r, "")
	wantLock(t, p.call(1, 2, &meta.SetLock{Lock: lock}), 0)
}

// A confined session's GetLock sees the locks that another holder manages locally.
func TestGetLockInASubtree(t *testing.T) {
	p := newSubtreeWorld(t)
	lock := meta.FileLock{Ino: p.own, Owner: 1, Kind: meta.LockExcl, End: meta.LockEOF}
	wantGrants(t, p.call(1, 1, &meta.SetLock{Lock: lock}), show64(p.own)+"w")
	p.op(2, 1, &meta.GetLock{Lock: lock})
	rec := p.wantRecall(1, show64(p.own)+" downgrade")
	p.frame(1, &meta.Ack{Recall: rec.ID})
	take[*meta.Reply](p.world, 2)
}

// A read's subtree check may have missed a write lease that ended meanwhile.
func TestProvingReadIsOld(t *testing.T) {
	p := newSubtreeWorld(t)
	p.call(1, 1, wantWrite(p.own))
	p.hold = holdReads
	p.op(2, 1, &meta.GetAttr{Ino: p.own})
	ef := p.queue[0].(Read)
	p.queue = nil
	res, err := state.ReadIn(p.db.View(), ef.Drive, ef.Subtree, ef.Op)
	if err != nil {
		t.Fatal(err)
	}
	p.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{record(&meta.SetAttr{Ino: p.own, Set: meta.SetMode, Mode: 0o600})}})
	p.frame(1, &meta.Release{LogSeq: 1, Leases: claim(meta.LeaseNone, p.own)})
	p.step(ReadDone{Token: ef.Token, Outcome: meta.Outcome{Result: res}})
	p.release()
	if a := take[*meta.Reply](p.world, 2).Outcome.Result.(*meta.AttrResult).Attr; a.Mode&0o777 != 0o600 {
		t.Errorf("mode %o", a.Mode)
	}
}

// A session that resumes and renews, but never reclaims, does not block a new leader
// forever.
func TestSilenceIsNoDeclaration(t *testing.T) {
	p := newSubtreeWorld(t)
	p.elect()
	p.resume(1, 11)
	se := p.s.sessions.byID[p.ids[2]]
	p.step(StreamOpened{Stream: 12})
	p.frame(12, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	take[*meta.Welcome](p.world, 12)
	p.op(11, 1, &meta.GetAttr{Ino: p.own})
	for range 3 {
		p.nothing(11)
		p.renew(12)
		p.frame(11, &meta.Renew{})
		take[*meta.Renewed](p.world, 11)
		p.later(11e9)
	}
	take[*meta.Reply](p.world, 11)
	take[*meta.Evicted](p.world, 12)
}
