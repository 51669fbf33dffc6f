package core

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

func TestRelocationWaitsForTheWritersLog(t *testing.T) {
	w, _, f := two(t, "")
	w.call(1, 1, wantWrite(f))
	op := &state.Relocate{Drive: 1, Blocks: []tree.Relocation{{Moves: []tree.Move{{Ino: f}}}}}
	proposed := false
	w.hold = func(ef Effect) bool {
		p, ok := ef.(Propose)
		ok = ok && p.Entry.Items[0].Internal == op
		proposed = proposed || ok
		return ok
	}
	w.step(Submit{Token: 1, Op: op})
	w.run()
	r := w.wantRecall(1, show64(f)+" query")
	w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{{Now: 5, Op: &meta.SetAttr{Ino: f, Set: meta.SetSize}}}})
	if proposed {
		t.Fatal("proposed before the writer answered")
	}
	w.frame(1, &meta.Ack{Recall: r.ID, LogSeq: 1})
	if lease := w.s.Lease(w.ids[1], f); !proposed || lease != meta.LeaseWrite {
		t.Errorf("proposed %v, lease %v", proposed, lease)
	}
}

func TestRelocationRecallsMapsOfOlderClientsOnly(t *testing.T) {
	w, _, f := two(t, "")
	w.s.streams.byID[2].refreshesMaps = true
	w.call(1, 1, &meta.GetAttr{Ino: f})
	w.call(2, 1, &meta.GetAttr{Ino: f})
	w.step(Relocated{Drive: 1, Files: []meta.Ino{f}})
	w.run()
	w.wantRecall(1, show64(f)+" release")
	w.nothing(2)
}
