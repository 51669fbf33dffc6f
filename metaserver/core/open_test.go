package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// opening opens a session on a subtree that may have to be created.
func (w *world) opening(st StreamID, path string) {
	w.t.Helper()
	w.nonce++
	w.step(StreamOpened{Stream: st})
	w.frame(st, &meta.Open{Nonce: [16]byte{w.nonce}, Capability: meta.Capability{Drive: 1, Path: path}, CreatePath: true, Leases: true})
}

// Creating a subtree is a mutation: the name is recalled from the parent's holders, and
// nothing else is, except a write lease on the root.
func TestOpenMakesItsSubtree(t *testing.T) {
	w, d, f := two(t, "")
	first := groupOf(w, 1)
	w.call(1, 1, wantWrite(1, d))
	w.call(2, 1, wantWrite(f))
	w.opening(3, "/d/sub/deep")
	w.frame(1, &meta.Ack{Recall: w.wantRecall(1, "1 attr").ID}) // rule S13
	rec := w.wantRecall(1, show64(d)+" names sub")
	w.nothing(3)
	w.nothing(2)
	w.op(2, 2, mkdirIn(1, "elsewhere")) // need not wait
	other := w.wantRecall(1, "1 names elsewhere")
	w.frame(1, &meta.Ack{Recall: other.ID})
	take[*meta.Reply](w, 2)
	// The holder had already created the directory, which is recalled next.
	made := &meta.Make{Ino: first, Parent: d, Name: "sub", Mode: meta.ModeDir | 0o755, Excl: true}
	w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{record(made)}})
	take[*meta.LogAck](w, 1)
	w.frame(1, &meta.Ack{Recall: rec.ID, LogSeq: 1})
	rec = w.wantRecall(1, show64(first)+" names deep")
	w.frame(1, &meta.Ack{Recall: rec.ID, LogSeq: 1})
	take[*meta.Welcome](w, 3)
	if n := len(w.s.sessions.drive(1).latches.byKey); n != 0 {
		t.Fatalf("%d latches are held", n)
	}
	// The second Open causes no recall.
	w.opening(4, "/d/sub/deep")
	take[*meta.Welcome](w, 4)
	w.nothing(1)
	w.nothing(2)
	w.opening(5, "/f/sub")
	take[*meta.Evicted](w, 5)
}

// The path may change, or the client disconnect, during the recalls.
func TestOpenIsSuperseded(t *testing.T) {
	w, d, _ := two(t, "")
	w.call(1, 1, &meta.ReadDir{Dir: d, Limit: 1})
	w.hold = holdPropose
	w.opening(3, "/d/sub")
	w.hold = nil
	w.run()
	rec := w.wantRecall(1, show64(d)+" names sub")
	w.opening(4, "/d/sub/deep") // behind it, waits for the latch of the name
	w.opening(5, "/d/sub")
	w.opening(6, "/d/sub")
	w.nothing(4)
	w.step(StreamClosed{5})
	w.frame(1, &meta.Ack{Recall: rec.ID})
	first := take[*meta.Welcome](w, 3)
	if second := take[*meta.Welcome](w, 4); second.Root.Ino == first.Root.Ino {
		t.Error("both are in the same directory")
	}
	if third := take[*meta.Welcome](w, 6); third.Root.Ino != first.Root.Ino {
		t.Error("the same path leads to two directories")
	}
	if n := len(w.s.sessions.drive(1).latches.byKey); n != 0 || len(w.s.sessions.drive(1).sessions) != 6 {
		t.Errorf("%d latches are held, %d sessions are open", n, len(w.s.sessions.drive(1).sessions))
	}
}

// A log, which takes no latches, moves the directory in which the name was missing. Now
// another name is missing, and that is recalled.
func TestOpenFindsAnotherNameMissing(t *testing.T) {
	w, d, _ := two(t, "")
	w.call(1, 1, wantWrite(1))
	w.hold = func(ef Effect) bool { _, ok := ef.(ReadTouched); return ok }
	w.step(StreamOpened{Stream: 3})
	// Without leases, because rule S13 would otherwise flush the log first.
	w.frame(3, &meta.Open{Nonce: [16]byte{99}, Capability: meta.Capability{Drive: 1, Path: "/d/sub"}, CreatePath: true})
	w.hold = holdPropose
	move := &meta.Rename{OldParent: 1, OldName: "d", NewParent: 1, NewName: "e"}
	w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{record(move)}})
	w.release()
	take[*meta.LogAck](w, 1)
	rec := w.wantRecall(1, "1 names d")
	w.frame(1, &meta.Ack{Recall: rec.ID, LogSeq: 1})
	root := take[*meta.Welcome](w, 3).Root.Ino
	if r := w.call(9, 10, &meta.ReadDir{Dir: d, Limit: 9}); len(r.Outcome.Result.(*meta.DirResult).Entries) > 0 || root == d {
		t.Errorf("the subtree was made in the directory that moved: %+v", r.Outcome.Result)
	}
}

// An Acquire that waits for a latch is refused when its session is sent a recall, because
// the Ack may depend on the reply.
func TestAcquireIsRefusedWhenItsSessionOwes(t *testing.T) {
	w, _, f := two(t, "")
	g := made(t, w.call(9, 20, mk("g")))
	w.open(3)
	w.call(2, 1, wantWrite(f))
	w.call(3, 1, &meta.GetAttr{Ino: g})
	w.op(1, 1, &meta.SetAttr{Ino: g, Set: meta.SetSize, Size: 1})
	rec3 := w.wantRecall(3, show64(g)+" release")
	w.op(2, 2, wantWrite(f, g)) // has the latch of f, waits for that of g
	w.nothing(2)
	w.op(1, 2, &meta.ReadMap{Ino: f, Len: 1, Limit: 1})
	rec := w.wantRecall(2, show64(f)+" downgrade")
	wantGrants(t, take[*meta.Reply](w, 2), "")
	w.frame(2, &meta.Ack{Recall: rec.ID})
	wantGrants(t, take[*meta.Reply](w, 1), show64(f)+"r")
	w.frame(3, &meta.Ack{Recall: rec3.ID})
	take[*meta.Reply](w, 1)
	if n := len(w.s.sessions.drive(1).latches.byKey); n != 0 {
		t.Fatalf("%d latches are held", n)
	}
}

// The same holds if the recall is already pending.
func TestOwingSessionIsRefused(t *testing.T) {
	w, _, f := two(t, "")
	w.open(3)
	w.useTimeSlices(false, 1, 2, 3, 9)
	w.call(2, 1, &meta.GetAttr{Ino: f})
	w.call(3, 1, &meta.GetAttr{Ino: f})
	w.op(1, 1, wantWrite(f)) // recalls both, holds the latch
	rec2, rec3 := w.wantRecall(2, show64(f)+" release"), w.wantRecall(3, show64(f)+" release")
	w.op(9, 30, &meta.SetAttr{Ino: f, Set: meta.SetMode, Mode: 0o600}) // next
	w.frame(2, &meta.Ack{Recall: rec2.ID})
	w.op(2, 2, wantWrite(f)) // third
	w.nothing(2)
	w.frame(3, &meta.Ack{Recall: rec3.ID})
	wantGrants(t, take[*meta.Reply](w, 1), show64(f)+"w")
	// The SetAttr recalls session 1, which asks again meanwhile.
	rec := w.wantRecall(1, show64(f)+" attr")
	wantGrants(t, w.call(1, 2, wantWrite(f)), "")
	w.frame(1, &meta.Ack{Recall: rec.ID})
	rec = w.wantRecall(1, show64(f)+" release")
	w.frame(1, &meta.Ack{Recall: rec.ID})
	wantGrants(t, take[*meta.Reply](w, 2), show64(f)+"w")
}

// A deleted drive is not treated as a path that could be created.
func TestOpenOfADeletedDrive(t *testing.T) {
	w, _, _ := two(t, "")
	w.apply(&state.Entry{Term: 1, Items: []state.Item{{Internal: &state.DropDrive{Drive: 1, Force: true}}}})
	w.opening(3, "/")
	if e := take[*meta.Evicted](w, 3); !errs.Is(e.Err, errs.NotExist) {
		t.Fatal(e.Err)
	}
}
