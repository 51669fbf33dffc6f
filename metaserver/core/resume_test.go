package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// These tests replay faults in Resume that the simulator (bench/sim) found.

// newTerm returns the leader of term 1 with session 7, which has not reclaimed yet.
func newTerm(t *testing.T) *script {
	sc := newScript(t)
	sc.lead(BecameLeader{Term: 1, Sessions: []state.Session{{ID: 7, Epoch: 1, Drive: 1}}})
	return sc
}

// resume brings session 7 back on a stream.
func (sc *script) resume(stream StreamID) {
	sc.t.Helper()
	sc.step(StreamOpened{Stream: stream})
	sc.step(StreamFrame{stream, &meta.Resume{Session: 7, Epoch: 1}})
	sc.confirm()
	sc.want("ReadSession")
	read := sc.last[0].(ReadSession)
	sc.step(SessionRead{Token: read.Token, Result: &meta.SessionResult{Session: 7, Epoch: 1}})
	sc.want("Welcome to 1")
	sc.step(StreamFrame{stream, &meta.Reclaim{Last: true}})
}

func create() meta.Op { return &meta.Make{Parent: 1, Name: "x", Mode: meta.ModeRegular} }

func entryOf(ino meta.Ino) meta.Outcome { return done(&meta.EntryResult{Attr: meta.Attr{Ino: ino}}) }

func TestReclaimMayComeBeforeWelcome(t *testing.T) {
	sc := newTerm(t)
	sc.step(StreamOpened{Stream: 1})
	sc.step(StreamFrame{1, &meta.Resume{Session: 7, Epoch: 1}})
	asked := sc.last
	sc.step(StreamFrame{1, &meta.Reclaim{Pins: []meta.Pin{{Ino: 9, Count: 2}}, Last: true}})
	sc.want()
	sc.last = asked
	sc.confirm()
	sc.step(SessionRead{Token: sc.last[0].(ReadSession).Token, Result: &meta.SessionResult{Session: 7, Epoch: 1}})
	sc.want("Welcome to 1")
	if pins := sc.s.Pins(7); len(pins) != 1 || pins[0] != (meta.Pin{Ino: 9, Count: 2}) {
		t.Errorf("pins %v", pins)
	}
	if !sc.s.sessions.byID[7].reclaimed {
		t.Error("the session still owes its declaration")
	}
}

// An inode is not deleted before its creator has received the reply.
func TestUnacknowledgedReplyPins(t *testing.T) {
	sc := newTerm(t)
	sc.resume(1)
	sc.step(StreamFrame{1, &meta.OpFrame{ID: 1, Op: create()}})
	proposed := sc.last
	sc.step(StreamClosed{Stream: 1})
	sc.last = proposed
	sc.apply(entryOf(9)) // the client is disconnected
	sc.want()
	sc.step(OrphansFound{Orphans: []Orphan{{Drive: 1, Ino: 9}}})
	sc.want("propose ResolveOrphans")
	op := sc.last[0].(Propose).Entry.Items[0].Internal.(*state.ResolveOrphans)
	if pins := op.Orphans[0].Pins; len(pins) != 1 || pins[0] != 7 {
		t.Fatalf("pins %v", pins)
	}
}

// The same holds if another leader executed it: the recorded reply pins it.
func TestRecordedReplyPins(t *testing.T) {
	sc := newTerm(t)
	sc.step(OrphansFound{Orphans: []Orphan{{Drive: 1, Ino: 9}}})
	sc.want() // the session has not declared anything
	sc.step(StreamOpened{Stream: 1})
	sc.step(StreamFrame{1, &meta.Resume{Session: 7, Epoch: 1}})
	sc.confirm()
	sc.step(SessionRead{
		Token: sc.last[0].(ReadSession).Token, Result: &meta.SessionResult{Session: 7, Epoch: 1},
		Replies: []state.Recorded{{ID: 3}, {ID: 4, Ino: 9}},
	})
	sc.step(StreamFrame{1, &meta.Reclaim{Open: []meta.OpID{4}, Last: true}})
	sc.want("propose ResolveOrphans")
	op := sc.last[0].(Propose).Entry.Items[0].Internal.(*state.ResolveOrphans)
	if pins := op.Orphans[0].Pins; len(pins) != 1 || pins[0] != 7 {
		t.Fatalf("pins %v", pins)
	}
	sc.apply()
	// Operation 3 is no longer open, so its reply is acknowledged with the next mutation.
	// Operation 4 is repeated, answered and acknowledged. After that, only the pin from
	// the sent reply keeps the inode.
	sc.step(StreamFrame{1, &meta.OpFrame{ID: 4, Op: create()}})
	p := sc.last[0].(Propose)
	for _, e := range sc.last {
		if x, ok := e.(Propose); ok && x.Entry.Items[0].Op != nil {
			p = x
		}
	}
	if got := p.Entry.Items[0].Acked; len(got) != 1 || got[0] != 3 {
		t.Fatalf("acknowledged %v", got)
	}
	sc.step(Applied{Token: p.Token, Outcomes: []meta.Outcome{entryOf(9)}})
	sc.want("reply 4 to 1")
	sc.step(StreamFrame{1, &meta.OpFrame{ID: 5, Acked: []meta.OpID{4}, Op: &meta.GetAttr{Ino: 1}}})
	sc.step(StreamFrame{1, &meta.Unpin{Pins: []meta.Pin{{Ino: 9, Count: 1}}}})
	sc.want("propose UnpinOrphans")
}

func TestAcknowledgementsOnReadsReachTheLog(t *testing.T) {
	sc := newTerm(t)
	sc.resume(1)
	sc.step(StreamFrame{1, &meta.OpFrame{ID: 2, Acked: []meta.OpID{1}, Op: &meta.GetAttr{Ino: 1}}})
	sc.confirm()
	sc.step(StreamFrame{1, &meta.Renew{Seq: 1}})
	sc.confirm()
	sc.want("Renewed to 1", "propose AckReplies")
}

// A reply may overtake the repetition of its operation: it is sent once on a
// stream, since its pin is counted once.
func TestRepetitionAfterTheReply(t *testing.T) {
	sc := newTerm(t)
	sc.resume(1)
	sc.step(StreamFrame{1, &meta.OpFrame{ID: 1, Op: create()}})
	sc.apply(entryOf(9))
	sc.want("reply 1 to 1")
	sc.step(StreamFrame{1, &meta.OpFrame{ID: 1, Op: create()}})
	sc.want()
	if pins := sc.s.Pins(7); len(pins) != 1 || pins[0].Count != 1 {
		t.Errorf("pins %v", pins)
	}
}

// A client is told of the end of its session only when that is committed.
func TestEndIsToldWhenItIsCertain(t *testing.T) {
	sc := newTerm(t)
	sc.until(110)
	sc.want("Notice", "propose CloseSession")
	proposed := sc.last
	sc.step(StreamOpened{Stream: 1})
	sc.step(StreamFrame{1, &meta.Resume{Session: 7, Epoch: 1}})
	sc.confirm()
	sc.step(SessionRead{Token: sc.last[0].(ReadSession).Token, Result: &meta.SessionResult{Session: 7, Epoch: 1}})
	sc.want()
	sc.last = proposed
	sc.apply()
	sc.want("evict 1: expired", "close 1")
}

// A CloseSession whose proposal failed is proposed again, because the client may keep
// renewing meanwhile.
func TestLostEndIsProposedAgain(t *testing.T) {
	sc := newTerm(t)
	sc.resume(1)
	sc.step(StreamFrame{1, &meta.Close{}})
	sc.want("propose CloseSession")
	lost := sc.last[0].(Propose)
	if lost.Entry.Term != 1 {
		t.Errorf("the entry is for term %d", lost.Entry.Term)
	}
	sc.step(Applied{Token: lost.Token, Err: errs.E("group", errs.Unavailable, "", nil)})
	sc.want("propose CloseSession")
}

// An Open that is repeated at a new leader has nothing to reclaim.
func TestOpenAgainOwesNoDeclaration(t *testing.T) {
	sc := newTerm(t)
	sc.open(1, 7)
	sc.step(OrphansFound{Orphans: []Orphan{{Drive: 1, Ino: 9}}})
	sc.want("propose ResolveOrphans")
}

// A resuming client does not reclaim the pins of inodes that its unapplied records create.
// The leader counts those itself, even while it is applying the records.
func TestPinsOfALogInFlight(t *testing.T) {
	w, _, _ := two(t, "")
	ino := groupOf(w, 1)
	w.call(1, 1, wantWrite(1))
	log := &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(1, "new", ino))}}
	w.hold = holdPropose
	w.frame(1, log)
	w.resume(1, 3, meta.Grant{Ino: 1, Kind: meta.LeaseWrite}, meta.Grant{Ino: ino, Kind: meta.LeaseWrite})
	w.release()
	w.frame(3, log)
	if pins := w.s.Pins(w.ids[3]); len(pins) != 1 || pins[0] != (meta.Pin{Ino: ino, Count: 1}) {
		t.Fatalf("%+v", pins)
	}
}
