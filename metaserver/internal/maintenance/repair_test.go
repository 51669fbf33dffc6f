package maintenance

import (
	"context"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// repair makes two passes, because the first only notes what is missing.
func (w *world) repair() error {
	r := NewRepairer(w.worker())
	w.must(r.Repair(w.ctx))
	return r.Repair(w.ctx)
}

func TestRepairTriesEverySource(t *testing.T) {
	for name, spoil := range map[string]func(*world, file, chunk.ServerID){
		"away":        func(w *world, _ file, s chunk.ServerID) { w.stores[s].fail(errAway) },
		"away midway": func(w *world, _ file, s chunk.ServerID) { w.stores[s].fail(errAway, "Read") },
		"lost":        func(w *world, f file, s chunk.ServerID) { w.lose(f.ID, s) },
		"damaged":     func(w *world, f file, s chunk.ServerID) { w.stores[s].Rot(f.ID, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 3)
			f := w.write(3)
			spoil(w, f, f.Acked[0])
			w.must(w.repair())
			w.wantMissing(f.ID)
			if got := w.holders(f.ID); got[len(got)-1] != 3 {
				t.Errorf("the block is on %v", got)
			}
		})
	}
}

func TestFailedRepairStaysListed(t *testing.T) {
	w := newWorld(t, 3)
	f := w.write(3)
	w.stores[3].fail(errAway)
	w.must(w.repair())
	w.wantMissing(f.ID, 3)

	w.stores[3].fail(errDisk, "Put")
	w.wantKind(w.repair(), errs.IO)
	w.wantMissing(f.ID, 3)

	w.stores[3].fail(nil)
	w.group.before = refuse[*state.CopiesDone](errDeposed)
	w.wantKind(w.repair(), errs.NotLeader)
	w.wantMissing(f.ID, 3)

	w.group.before = nil
	w.must(w.repair())
	w.wantMissing(f.ID)
	w.wantOn(f.ID, 1, 2, 3)
}

func TestAwaitCopies(t *testing.T) {
	w := newWorld(t, 3)
	f := w.write(3)
	ended, cancel := context.WithCancel(w.ctx)
	cancel()
	if arrived, err := w.AwaitCopies(ended); arrived || err != nil {
		t.Errorf("a copy that stays missing: %v, %v", arrived, err)
	}
	var next file
	w.Group = &afterViews{Group: w.group, left: 2, do: func() {
		next = w.write(2)
		w.submit(&state.CopiesDone{Copies: []meta.BlockCopy{{ID: f.ID, Server: 3}}})
	}}
	if arrived, err := w.AwaitCopies(w.ctx); !arrived || err != nil {
		t.Errorf("a copy that arrives, while the next block lacks one: %v, %v", arrived, err)
	}
	w.clock.Advance(2 * meta.CopyPatience)
	w.Group = &afterViews{Group: w.group, left: 2, do: func() {
		w.submit(&state.CopiesDone{Copies: []meta.BlockCopy{{ID: next.ID, Server: 2}}})
	}}
	if arrived, err := w.AwaitCopies(w.ctx); arrived || err != nil {
		t.Errorf("it has waited for an old block: %v, %v", arrived, err)
	}
}

// afterViews calls do after a number of views.
type afterViews struct {
	Group
	left int
	do   func()
}

func (g *afterViews) View(fn func(kv.View, uint64) error) error {
	err := g.Group.View(fn)
	if g.left--; g.left == 0 {
		g.do()
	}
	return err
}

func TestFailingTargetHoldsUpNoOtherRepair(t *testing.T) {
	w := newWorld(t, 3)
	stuck, other := w.write(1), w.write(2)
	w.stores[1].fail(errDisk, "Put")
	w.wantKind(w.repair(), errs.IO)
	w.wantMissing(stuck.ID, 1)
	w.wantMissing(other.ID)
}

func TestAuditAndRepairCoverEveryPage(t *testing.T) {
	need.Time(t)
	w := newWorld(t, 3)
	files := w.writeMany(chunk.MaxPerCall + 1)
	for _, f := range files {
		w.lose(f.ID, 2)
	}
	w.must(NewAuditor(w.Env).Pass(w.ctx))
	r := NewRepairer(w.worker())
	for range 4 * len(files) / repairBatch {
		w.must(r.Repair(w.ctx))
	}
	for _, f := range files {
		w.wantMissing(f.ID)
		w.wantOn(f.ID, 1, 2, 3)
	}
}

// A mount may publish a block long after a disk that is now gone acknowledged it.
func TestAuditFindsLatePublication(t *testing.T) {
	w := newWorld(t, 3)
	a := NewAuditor(w.Env)
	w.must(a.Pass(w.ctx))
	f := w.write()
	w.lose(f.ID, 2)
	w.clock.Advance(auditFollowUp)
	w.must(a.Pass(w.ctx))
	w.wantMissing(f.ID, 2)
}

func TestAuditTellsLostFromUnreachable(t *testing.T) {
	w := newWorld(t, 3)
	f, a := w.write(), NewAuditor(w.Env)
	w.lose(f.ID, 1, 2, 3)
	w.stores[3].fail(errAway)
	w.must(a.Pass(w.ctx))
	w.wantMissing(f.ID, 1, 2)
	if r := a.Current(); r.Lost != 0 || r.Waiting != 1 {
		t.Errorf("while a server is away: %+v", r)
	}
	w.stores[3].fail(nil)
	w.must(a.Pass(w.ctx))
	if r := a.Current(); r.Lost != 1 || r.Waiting != 0 {
		t.Errorf("after its return: %+v", r)
	}
	w.group.term++
	if r := a.Current(); len(r.Incarnations) > 0 {
		t.Errorf("the report outlives its term: %+v", r)
	}
}

func TestInterruptedAuditIsRepeatedAtOnce(t *testing.T) {
	w := newWorld(t, 3)
	f, a := w.write(), NewAuditor(w.Env)
	w.lose(f.ID, 2)
	wantFailure := func(kind errs.Kind) {
		t.Helper()
		w.wantKind(a.Pass(w.ctx), kind)
		w.wantMissing(f.ID)
		if r := a.Current(); len(r.Incarnations) > 0 {
			t.Fatalf("an incomplete audit is reported: %+v", r)
		}
	}
	w.stores[2].fail(errAway, "Has")
	wantFailure(errs.Unavailable)
	w.stores[2].fail(nil)
	w.group.before = refuse[*state.CopiesLost](errDeposed)
	wantFailure(errs.NotLeader)
	w.group.before = nil
	w.must(a.Pass(w.ctx))
	w.wantMissing(f.ID, 2)
}

func (w *world) wantState(l *Liveness, id chunk.ServerID, want meta.ServerState) {
	w.t.Helper()
	w.must(l.Pass(w.ctx))
	if got := w.worker().Map.StateOf(meta.ChunkRef(id)); got != want {
		w.t.Fatalf("chunk server %d is %s, want %s", id, got, want)
	}
}

func TestServerIsOutOnlyIfItCanBeReplaced(t *testing.T) {
	w := newWorld(t, 4)
	l := NewLiveness(w.Env)
	w.stores[2].fail(errAway)
	w.wantState(l, 2, meta.ServerActive)
	w.clock.Advance(meta.DefaultDownAfter)
	w.stores[3].fail(errAway)
	w.wantState(l, 2, meta.ServerActive)
	w.stores[3].fail(nil)
	w.wantState(l, 2, meta.ServerOut)
	w.stores[2].fail(nil)
	w.wantState(l, 2, meta.ServerActive)
}

// Leadership may end between the loop's check and the pass.
func TestLivenessStartsOverInEachTerm(t *testing.T) {
	w := newWorld(t, 4)
	l := NewLiveness(w.Env)
	w.stores[2].fail(errAway)
	for term := range uint64(3) {
		w.group.term = term
		w.wantState(l, 2, meta.ServerActive)
		w.clock.Advance(meta.DefaultDownAfter)
	}
	w.wantState(l, 2, meta.ServerOut)
}
