package core

import (
	"testing"

	"agentdrive/metaserver/meta"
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
