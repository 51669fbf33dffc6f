package core

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// readByHand executes the one pending read, and returns its answer without delivering it.
func (w *world) readByHand() ReadDone {
	w.t.Helper()
	w.hold = holdReads
	w.run()
	w.hold = nil
	for i, ef := range w.queue {
		if r, ok := ef.(Read); ok {
			w.queue = append(w.queue[:i:i], w.queue[i+1:]...)
			res, err := state.Read(w.db.View(), r.Drive, r.Op)
			if err != nil {
				w.t.Fatal(err)
			}
			return ReadDone{Token: r.Token, Outcome: meta.Outcome{Result: res}}
		}
	}
	w.t.Fatal("nothing is read")
	return ReadDone{}
}

// M3: a lookup is repeated if another session's write lease on the inode ended between
// reading the state and handling the result.
func TestAnswerRacesWithAFlush(t *testing.T) {
	for name, end := range map[string]func(w *world, f meta.Ino){
		"given back":    func(w *world, f meta.Ino) { w.frame(1, &meta.Release{LogSeq: 1, Leases: []meta.Grant{{Ino: f}}}) },
		"session ended": func(w *world, _ meta.Ino) { w.frame(1, &meta.Close{}) },
	} {
		t.Run(name, func(t *testing.T) { testRaceWithFlush(t, end) })
	}
}

func testRaceWithFlush(t *testing.T, end func(w *world, f meta.Ino)) {
	for _, brk := range []string{"", "R-no-query"} {
		w, _, f := two(t, brk)
		w.call(1, 1, wantWrite(f))
		w.step(StreamFrame{2, &meta.OpFrame{ID: 1, Op: &meta.Lookup{Parent: 1, Name: "f"}}})
		old := w.readByHand()
		w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{record(&meta.SetAttr{Ino: f, Set: meta.SetMode, Mode: 0o600})}})
		end(w, f)
		w.step(old)
		w.run()
		a := take[*meta.Reply](w, 2).Outcome.Result.(*meta.EntryResult).Attr
		if seen := a.Mode&meta.ModePerm == 0o600; seen != (brk == "") {
			t.Fatalf("break %q: mode %o", brk, a.Mode)
		}
	}
}
