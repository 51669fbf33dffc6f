package core

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/writelog"
)

// openWriteLog gives the session of stream 2 a write log.
func (w *liarWorld) openWriteLog() {
	open := writelog.Descriptor{Folded: chunk.LogPosition(0).NextLog(), Members: []chunk.ServerID{1}}
	w.apply(&state.Entry{Items: []state.Item{{Internal: &state.WriteLog{Session: w.ids[2], Descriptor: open}}}})
}

// endAtNewLeader has a leader end that session that does not know its leases.
func (w *liarWorld) endAtNewLeader(claimsOfOther ...meta.Grant) {
	w.openWriteLog()
	w.elect()
	w.reclaim(1, w.proofs(1), meta.Reclaim{Leases: claimsOfOther})
	w.step(Submit{Token: 1, Op: &state.CloseSession{Session: w.ids[2]}})
	w.run()
}

// replay gives the leader the first record of that log, and returns its answer.
func (w *liarWorld) replay(op meta.Op) (err error) {
	w.t.Helper()
	answered := false
	w.hold = func(ef Effect) bool {
		if s, ok := ef.(Submitted); ok {
			_, err = s.Outcome.Unpack()
			answered = true
		}
		return false
	}
	w.step(ReplayLog{Token: 2, Session: w.ids[2], Log: &meta.Log{First: 1, Records: []meta.LogRecord{record(op)}}})
	w.run()
	if !answered {
		w.t.Fatal("the replay waits, and with it those of other drives")
	}
	return err
}

func TestReplayAtANewLeaderCannotMoveDirectories(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.ask(2, mkdirIn(1, "d"))
	to := made(t, w.ask(2, mkdirIn(1, "to")))
	w.endAtNewLeader()
	if err := w.replay(&meta.Rename{OldParent: 1, OldName: "d", NewParent: to, NewName: "d"}); !errs.Is(err, errs.Invalid) {
		t.Fatalf("got %v, want a refusal", err)
	}
}

func TestReplayDoesNotWaitForRecalls(t *testing.T) {
	w := withLiar(t, "", trusted)
	f := made(t, w.ask(1, mk("f")))
	w.endAtNewLeader(claim(meta.LeaseWrite, f)...)
	unlink := &meta.Unlink{Parent: 1, Name: "f"}
	if err := w.replay(unlink); !errs.Is(err, errs.Again) {
		t.Fatalf("while another session has a lease: %v", err)
	}
	w.frame(11, &meta.Ack{Recall: take[*meta.Recall](w.world, 11).ID})
	if err := w.replay(unlink); err != nil {
		t.Fatal(err)
	}
}

// The leader has seen the synced record before, and has not committed it.
func TestReplayOfARecordThatCameToNothing(t *testing.T) {
	unlink := &meta.Unlink{Parent: 1, Name: "f"}
	loseEntry := func(w *liarWorld, meanwhile ...meta.Frame) {
		w.hold = holdPropose
		w.log(2, unlink)
		for _, f := range meanwhile {
			w.frame(2, f)
		}
		lost := w.queue[0].(Propose)
		w.queue, w.hold = nil, nil
		w.step(Applied{Token: lost.Token, Err: errs.E("", errs.Unavailable, "", nil)})
	}
	for name, fault := range map[string]func(*liarWorld){
		"lost entry":    func(w *liarWorld) { loseEntry(w) },
		"lost release":  func(w *liarWorld) { loseEntry(w, &meta.Release{LogSeq: 1, Leases: claim(meta.LeaseNone, 1)}) },
		"refused batch": func(w *liarWorld) { w.log(2, unlink, &meta.SetAttr{Ino: 999}) },
	} {
		t.Run(name, func(t *testing.T) {
			w := withLiar(t, "", trusted)
			w.ask(2, wantWrite(1, made(t, w.ask(2, mk("f")))))
			w.openWriteLog()
			fault(w)
			w.step(Submit{Token: 1, Op: &state.CloseSession{Session: w.ids[2]}})
			w.run()
			if err := w.replay(unlink); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// The holder of a lease may be unable to give it up while its requests wait for the dead session.
func TestReplayAtANewLeaderLeavesOtherLeasesAlone(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.ask(2, mk("f"))
	other := made(t, w.ask(1, mk("other")))
	w.endAtNewLeader(claim(meta.LeaseWrite, other)...)
	if err := w.replay(&meta.Unlink{Parent: 1, Name: "f"}); err != nil || w.leaseOf(1, other) != meta.LeaseWrite {
		t.Fatalf("got %v, and the other session has lease %v", err, w.leaseOf(1, other))
	}
}

// The session whose log is being replayed can resume at the next leader, which must then compare the claims.
func TestUncheckedClaimsAreNotReportedToTheNextLeader(t *testing.T) {
	for name, c := range map[string]struct {
		other    func(*meta.Open)
		reported bool
	}{"trusted": {trusted, true}, "untrusted": {untrusted, false}} {
		t.Run(name, func(t *testing.T) {
			w := withLiar(t, "", c.other)
			f := made(t, w.ask(1, mk("f")))
			w.endAtNewLeader(claim(meta.LeaseWrite, f)...)
			if got := w.leaseOf(1, f); got != meta.LeaseWrite {
				t.Fatalf("the claim has left lease %v", got)
			}
			w.elect()
			if _, reported := w.s.TakeEndedTerm().LeasesOf(w.ids[1]); reported != c.reported {
				t.Errorf("reported: %v, want %v", reported, c.reported)
			}
		})
	}
}
