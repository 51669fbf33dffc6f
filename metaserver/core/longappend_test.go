package core

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// C16: another session's append waits for all pieces, but not for ever.
func TestLongAppendKeepsTheFileLatched(t *testing.T) {
	for name, end := range map[string]func(w *world, file meta.Ino){
		"done": func(w *world, file meta.Ino) { w.frame(1, &meta.LongAppend{Ino: file, Done: true}) },
		"stopped": func(w *world, _ meta.Ino) {
			for range 6 {
				w.later(1e9)
			}
		},
		"endless": func(w *world, file meta.Ino) {
			for i := range meta.OpID(maxAppendPieces - 2) {
				w.call(1, 12+i, appendTo(file))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w, _, file := crowded(t, "")
			w.frame(1, &meta.LongAppend{Ino: file})
			w.call(1, 10, appendTo(file))
			w.op(2, 10, appendTo(file))
			w.call(1, 11, appendTo(file))
			w.nothing(2)
			end(w, file)
			if r := take[*meta.Reply](w, 2); r.Outcome.Err != nil {
				t.Fatal(r.Outcome.Err)
			}
		})
	}
}

// C16: a snapshot or a move comes between two records, also if the next writer is waiting already.
func TestSnapshotAndMoveWaitForALongAppend(t *testing.T) {
	snapshot := &state.CreateSnapshot{Drive: 1, Name: "s"}
	for name, event := range map[string]Event{
		"snapshot": Submit{Token: 1, Op: snapshot},
		"move":     GiveUp{Token: 1, Drives: []meta.DriveID{1}, Op: snapshot}, // any command shows when the move goes on
	} {
		t.Run(name, func(t *testing.T) {
			w, _, file := crowded(t, "")
			for _, st := range w.s.streams.byID {
				st.drive = 1 // it can follow a move
			}
			for _, st := range []StreamID{1, 2} {
				w.frame(st, &meta.LongAppend{Ino: file})
				w.op(st, 10, appendTo(file))
			}
			take[*meta.Reply](w, 1)
			w.step(event)
			w.run()
			w.call(1, 11, appendTo(file))
			if len(w.snapshots()) > 0 {
				t.Fatal("it came between two pieces")
			}
			w.frame(1, &meta.LongAppend{Ino: file, Done: true})
			if len(w.snapshots()) == 0 {
				t.Fatal("it waits for the next record too")
			}
		})
	}
}
