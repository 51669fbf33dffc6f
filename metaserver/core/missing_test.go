package core

import (
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func exclusiveLock(ino meta.Ino) *meta.SetLock {
	return &meta.SetLock{Lock: meta.FileLock{Ino: ino, Kind: meta.LockExcl, End: meta.LockEOF}}
}

// The session of /alpha is missing. Each operation of the whole drive's session waits only if it reaches /alpha.
func TestWorkWaitsOnlyForTheSubtreesOfMissingSessions(t *testing.T) {
	type ops map[string]meta.Op
	for _, readOnly := range []bool{false, true} {
		setUp := func() (p *subtreeWorld, reads, changes, elsewhere ops) {
			p = newSubtreeWorld(t)
			linked, below := made(t, p.call(9, 5, fileIn(p.beta, "linked"))), made(t, p.call(9, 6, mkdirIn(p.alpha, "below")))
			p.call(9, 7, &meta.Link{Ino: linked, Parent: below, Name: "link"})
			if readOnly {
				p.frame(2, &meta.Close{})
				p.open(2, func(o *meta.Open) { o.Capability.Path, o.Capability.Mode = "/alpha", meta.ReadOnly })
			}
			p.elect()
			p.resume(1, 11)
			return p, ops{
				"stat": &meta.GetAttr{Ino: p.own}, "lookup of the root": &meta.Lookup{Parent: 1, Name: "alpha"},
				"stat of a hard link": &meta.GetAttr{Ino: linked}, "listing": &meta.ReadDir{Dir: p.beta, Limit: 9, Plus: true},
			}, ops{
				"create": fileIn(below, "new"), "acquire": wantWrite(p.secret, p.own), "lock": exclusiveLock(p.own),
				"unlink of a hard link": &meta.Unlink{Parent: p.beta, Name: "linked"},
				"rename of the root":    &meta.Rename{OldParent: 1, OldName: "alpha", NewParent: 1, NewName: "gamma"},
			}, ops{
				"stat elsewhere": &meta.GetAttr{Ino: p.secret}, "create elsewhere": fileIn(p.beta, "new"), "create above": fileIn(1, "new"),
				"acquire elsewhere": wantWrite(p.beta, p.secret), "lock elsewhere": exclusiveLock(p.secret),
				"unlink elsewhere": &meta.Unlink{Parent: p.beta, Name: "secret"},
			}
		}
		_, reads, changes, elsewhere := setUp()
		for _, kind := range []struct {
			ops   ops
			waits bool
		}{{reads, !readOnly}, {changes, true}, {elsewhere, false}} {
			for name, op := range kind.ops {
				p, _, _, _ := setUp()
				p.op(11, 1, op)
				if waits := len(p.sent[11]) == 0; waits != kind.waits {
					t.Errorf("read-only %v: %s waits: %v", readOnly, name, waits)
				}
				if awaited := p.s.AbsentSessions(true); slices.Equal(awaited, []meta.SessionID{p.ids[2]}) != kind.waits {
					t.Errorf("read-only %v: %s awaits the sessions %v", readOnly, name, awaited)
				}
				p.resume(2, 12)
				if r := take[*meta.Reply](p.world, 11); r.Outcome.Err != nil {
					t.Errorf("read-only %v: %s: %v", readOnly, name, r.Outcome.Err)
				}
			}
		}
	}
}

// The absent session takes no leases, and has locked a file in its subtree /alpha.
func TestOnlyLocksWaitForASessionWithoutLeases(t *testing.T) {
	for name, c := range map[string]struct {
		endWait func(p *subtreeWorld, held HeldLeases)
		blocked bool
	}{
		"it comes back without the lock": {func(p *subtreeWorld, _ HeldLeases) { p.resume(2, 12) }, false},
		"the previous leader answers":    {func(p *subtreeWorld, held HeldLeases) { p.step(held) }, true},
		"it ends": {func(p *subtreeWorld, held HeldLeases) {
			p.s.sessions.close(p.s.sessions.byID[held.Session])
			p.step(VersionCommitted{meta.ClusterV4})
		}, false},
	} {
		p := newSubtreeWorld(t)
		p.frame(2, &meta.Close{})
		p.open(2, func(o *meta.Open) { o.Capability.Path, o.Leases = "/alpha", false })
		wantLock(t, p.call(2, 1, exclusiveLock(p.own)), 0)
		p.elect()
		held, _ := p.s.TakeEndedTerm().LeasesOf(p.ids[2])
		p.resume(1, 11)
		made(t, p.call(11, 1, fileIn(p.alpha, "new")))
		wantLock(t, p.call(11, 2, exclusiveLock(p.secret)), 0)
		p.op(11, 3, exclusiveLock(p.own))
		p.nothing(11)
		if awaited := p.s.AbsentSessions(true); !slices.Equal(awaited, []meta.SessionID{p.ids[2]}) {
			t.Errorf("%s: the lock awaits the sessions %v", name, awaited)
		}
		c.endWait(p, held)
		p.run()
		if r := take[*meta.Reply](p.world, 11); failedWith(&r.Outcome, errs.WouldBlock) != c.blocked || !c.blocked && r.Outcome.Err != nil {
			t.Errorf("%s: %+v", name, r.Outcome)
		}
	}
}

func TestLeasesAreGrantedOutsideMissingSubtrees(t *testing.T) {
	for brk, want := range map[string]int{"": 0, "S5-any-subtree": 1} {
		p := newSubtreeWorld(t)
		p.s.breaks = parseBreak(brk)
		p.elect()
		p.resume(1, 11)
		wantGrants(t, p.call(11, 1, wantWrite(p.secret)), show64(p.secret)+"w")
		p.op(11, 2, wantWrite(p.own))
		if len(p.sent[11]) != want {
			t.Errorf("break %q: %s", brk, showFrames(p.sent[11]))
		}
	}
}

// guests has untrusted sessions of /alpha on stream 3, of /beta on stream 4, and of the whole drive on stream 5.
func guests(t *testing.T) (*subtreeWorld, *liarWorld) {
	p := newSubtreeWorld(t)
	p.frame(1, &meta.Close{})
	p.frame(2, &meta.Close{})
	p.keepsProofs = true
	p.step(VersionCommitted{meta.ClusterV4})
	for i, path := range []string{"/alpha", "/beta", "/"} {
		p.open(StreamID(3+i), untrusted, func(o *meta.Open) { o.Capability.Path = path })
	}
	return p, &liarWorld{world: p.world}
}

// The session of /alpha stays away. That of the whole drive has to wait for it, since one of its claims is there.
// The session of /beta waits for neither, but its claims are still compared with those of the whole drive.
func TestClaimsWaitOnlyForSessionsThatCouldContradictThem(t *testing.T) {
	for _, lastHolder := range []StreamID{4, 5} {
		p, w := guests(t)
		w.ask(9-lastHolder, wantWrite(p.secret))
		w.ask(lastHolder, wantWrite(p.secret))
		w.ask(5, &meta.GetAttr{Ino: p.own})
		ofBeta, ofAll := w.proofs(4), w.proofs(5)
		p.elect()
		w.reclaim(4, ofBeta, meta.Reclaim{Leases: claim(meta.LeaseWrite, p.secret)})
		p.op(14, 50, fileIn(p.beta, "new"))
		p.holds(14, p.secret, meta.LeaseNone) // the whole drive's session is still absent
		w.reclaim(5, ofAll, meta.Reclaim{Leases: append(claim(meta.LeaseWrite, p.secret), claim(meta.LeaseRead, p.own)...)})
		made(t, take[*meta.Reply](p.world, 14))
		p.holds(15, p.own, meta.LeaseNone)
		w.reclaim(3, &meta.LeaseProofs{}, meta.Reclaim{})
		p.holds(15, p.own, meta.LeaseRead)
		p.holds(lastHolder, p.secret, meta.LeaseWrite)
		p.holds(9-lastHolder, p.secret, meta.LeaseNone)
	}
}

func TestPreviousLeaderAnswersForAnAbsentSession(t *testing.T) {
	p := newSubtreeWorld(t)
	p.call(1, 1, wantWrite(p.secret))
	p.call(1, 2, &meta.GetAttr{Ino: p.own})
	p.call(1, 3, exclusiveLock(p.own))
	p.frame(1, &meta.Release{Leases: claim(meta.LeaseNone, p.own)})
	p.elect()
	held, known := p.s.TakeEndedTerm().LeasesOf(p.ids[1])
	p.resume(2, 12)
	p.op(12, 1, fileIn(p.alpha, "new"))
	p.nothing(12)
	p.step(held)
	p.run()
	made(t, take[*meta.Reply](p.world, 12))
	if r := p.call(12, 2, exclusiveLock(p.own)); !known || !failedWith(&r.Outcome, errs.WouldBlock) {
		t.Errorf("the absent session's lock: %+v", r.Outcome)
	}
	p.open(3)
	p.op(3, 1, &meta.GetAttr{Ino: p.secret})
	p.nothing(3)
	p.resume(1, 11, claim(meta.LeaseWrite, p.secret)...)
	p.frame(11, &meta.Ack{Recall: p.wantRecall(11, show64(p.secret)+" query").ID})
	take[*meta.Reply](p.world, 3)
}

func TestOnlyThePreviousLeaderCanAnswer(t *testing.T) {
	for _, brk := range []string{"", "S5-any-term"} {
		p := newSubtreeWorld(t)
		p.s.breaks = parseBreak(brk)
		p.elect()
		outdated, _ := p.s.TakeEndedTerm().LeasesOf(p.ids[1])
		p.elect()
		if _, known := p.s.TakeEndedTerm().LeasesOf(p.ids[1]); known {
			t.Error("a leader answers for a session that never reclaimed")
		}
		p.step(outdated)
		if absent := slices.Contains(p.s.AbsentSessions(false), p.ids[1]); absent != (brk == "") {
			t.Errorf("break %q: absent: %v", brk, absent)
		}
	}
}

func TestSessionWithAReplacedRootEndsWhenItResumes(t *testing.T) {
	p := newSubtreeWorld(t)
	p.call(9, 5, &meta.Unlink{Parent: p.alpha, Name: "own"})
	p.call(9, 6, &meta.Rmdir{Parent: 1, Name: "alpha"})
	p.call(9, 7, mkdirIn(1, "alpha"))
	p.apply(&state.Entry{Items: []state.Item{
		{Internal: &state.ResolveOrphans{Drive: 1, Orphans: []state.OrphanPins{{Ino: p.alpha}}}}, {Internal: &state.Reclaim{Budget: 100}},
	}})
	p.elect()
	se := p.s.sessions.byID[p.ids[2]]
	for i, nonce := range [][16]byte{{0xff}, se.Nonce} {
		st := StreamID(12 + i)
		p.step(StreamOpened{Stream: st})
		p.frame(st, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: nonce})
		if ev := take[*meta.Evicted](p.world, st); ev.Err.Kind != errs.Expired || se.ended != (nonce == se.Nonce) {
			t.Errorf("nonce %x: %v; ended: %v", nonce, ev.Err, se.ended)
		}
	}
}

// S5: a new leader waits until it knows all leases.
func TestS5NewLeaderWaits(t *testing.T) {
	for _, brk := range []string{"", "S5-no-wait"} {
		w, d, f := two(t, brk)
		first := groupOf(w, 2)
		w.call(1, 1, wantWrite(d))
		w.call(2, 1, wantWrite(f))
		w.step(LostLeadership{})
		w.sent = map[StreamID][]meta.Frame{}
		w.s.Step(w.now, StreamClosed{1})
		w.s.Step(w.now, StreamClosed{2})
		w.lead()
		w.resume(1, 11, meta.Grant{Ino: d, Kind: meta.LeaseWrite})
		w.op(11, 50, mkdirIn(d, "own")) // on what it holds
		r := take[*meta.Reply](w, 11)
		wantGrants(t, r, show64(d)+"w") // not the new directory, on which the other session might claim a lease
		w.op(11, 51, &meta.GetAttr{Ino: f})
		w.op(11, 52, mk("z"))
		w.op(11, 53, wantWrite(f))
		if early := len(w.sent[11]) > 0; early != (brk != "") {
			t.Fatalf("break %q: answered early: %v", brk, early)
		}
		if brk != "" {
			continue
		}
		w.resume(2, 12, meta.Grant{Ino: f, Kind: meta.LeaseWrite}, meta.Grant{Ino: first, Kind: meta.LeaseWrite})
		if w.s.Lease(w.ids[2], first) != meta.LeaseWrite {
			t.Fatal("an inode that the log will bring cannot be claimed")
		}
		rec := w.wantRecall(12, show64(f)+" query")
		w.frame(12, &meta.Ack{Recall: rec.ID})
		rec = w.wantRecall(12, show64(f)+" release")
		w.frame(12, &meta.Ack{Recall: rec.ID})
		for range 3 {
			take[*meta.Reply](w, 11)
		}
	}
}

// S5: no lease is granted that a missing session might contradict.
func TestS5NoGrantBeforeDeclarations(t *testing.T) {
	for _, brk := range []string{"", "S5-grant"} {
		w, d, _ := two(t, brk)
		w.open(3, func(o *meta.Open) { o.Capability.Mode = meta.ReadOnly })
		w.step(LostLeadership{})
		w.sent = map[StreamID][]meta.Frame{}
		w.lead()
		w.resume(1, 11)
		w.resume(2, 12)
		r := w.call(11, 60, &meta.ListDir{Dir: d, Limit: 9, Write: true}) // only a reader is missing
		wantGrants(t, r, show64(d)+map[string]string{"": "r", "S5-grant": "w"}[brk])
		if brk != "" {
			continue
		}
		w.op(11, 61, mkdirIn(d, "x"))
		w.nothing(11)
		w.later(17e9) // only the reader's session expires
	}
}

func TestFalseClaimsDelayNothingOutsideTheirSubtree(t *testing.T) {
	p, w := guests(t)
	p.open(6, untrusted, func(o *meta.Open) { o.Capability.Path = "/beta" }) // it stays away
	p.elect()
	w.reclaim(3, &meta.LeaseProofs{}, meta.Reclaim{})
	w.reclaim(5, &meta.LeaseProofs{}, meta.Reclaim{})
	w.reclaim(4, &meta.LeaseProofs{}, meta.Reclaim{Leases: claim(meta.LeaseWrite, p.alpha, p.secret)})
	p.holds(14, p.secret, meta.LeaseNone)
	made(t, p.call(13, 50, fileIn(p.alpha, "new")))
}
