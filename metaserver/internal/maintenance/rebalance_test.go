package maintenance

import (
	"context"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// moving is a world in which a block must move from server 2, which is draining, to server 4.
type moving struct {
	*world
	file
	r *Rebalancer
}

func newMoving(t *testing.T) *moving {
	w := &moving{world: newWorld(t, 3)}
	w.file, w.r = w.write(), NewRebalancer(w.Env)
	w.addServer()
	w.submit(&state.SetServerState{Server: meta.ChunkRef(2), From: meta.ServerActive, To: meta.ServerDraining})
	return w
}

func (w *moving) step() error {
	w.r.Recount()
	return w.r.Pass(w.ctx)
}

// wantBlocked checks that a pass leaves the block where it is, and says why.
func (w *moving) wantBlocked(why string) {
	w.t.Helper()
	w.must(w.step())
	if r := w.r.Progress(); r.Blocks != 1 || r.Leaving[2] != 1 || !strings.Contains(r.Blocked, why) {
		w.t.Fatalf("the report is %+v, want one block and %q", r, why)
	}
	w.wantOn(w.file.ID, 1, 2, 3)
}

func (w *moving) wantToFinish() {
	w.t.Helper()
	w.must(w.step())
	w.passGrace()
	w.must(w.step())
	w.wantOn(w.file.ID, 1, 3, 4)
	if r := w.r.Progress(); r.Blocks != 0 || r.Blocked != "" {
		w.t.Errorf("the report is %+v", r)
	}
}

func TestMoveSaysWhyItIsBlocked(t *testing.T) {
	w := newMoving(t)
	w.stores[4].fail(errAway)
	w.wantBlocked("chunkserver 4 does not answer")
	w.stores[4].fail(errDisk, "Put")
	w.wantBlocked("bad disk")
	w.stores[4].fail(nil)
	for id := range chunk.ServerID(3) {
		w.stores[id+1].fail(errAway, "Read")
	}
	w.wantBlocked("to 4 failed")
	w.stores[3].fail(nil)
	w.wantToFinish()
}

func TestUncommittedMoveDeletesNothing(t *testing.T) {
	w := newMoving(t)
	w.group.before = refuse[*state.MoveBlocks](errDeposed)
	for range 2 {
		w.wantKind(w.step(), errs.NotLeader)
		w.passGrace()
	}
	w.wantOn(w.file.ID, 1, 2, 3, 4)
	if r := w.r.Progress(); r.Blocks != 1 {
		t.Errorf("the report is %+v", r)
	}
	w.group.before, w.group.term = nil, 2
	if r := w.r.Progress(); r.MapVersion != 0 {
		t.Errorf("the report outlives its term: %+v", r)
	}
	w.wantToFinish()
}

func TestSurplusCopyOutlivesItsReplacements(t *testing.T) {
	w := newMoving(t)
	w.must(w.step())
	w.must(w.step())
	w.wantOn(w.file.ID, 1, 2, 3, 4) // readers may hold the old location
	w.passGrace()
	w.stores[4].fail(errAway, "Has")
	w.must(w.step())
	w.wantOn(w.file.ID, 1, 2, 3, 4)

	w.stores[4].fail(nil)
	w.lose(w.file.ID, 1, 3, 4)
	w.must(w.step())
	w.wantOn(w.file.ID, 2)
	w.must(NewAuditor(w.Env).Pass(w.ctx))
	w.must(w.repair())

	w.stores[2].fail(errDisk, "Delete")
	w.wantKind(w.step(), errs.IO)
	w.stores[2].fail(nil)
	w.wantToFinish()
}

func TestDelayedDeletionIsFenced(t *testing.T) {
	w := newMoving(t)
	w.stores[4].fail(errAway)
	w.must(w.step())
	delayed := w.r.Grant(chunk.RightDelete)
	w.stores[4].fail(nil)
	w.must(w.step())
	w.wantKind(w.worker().Ask(w.ctx, 4, func(ctx context.Context, c *chunkclient.Client) error {
		return c.Delete(ctx, delayed, []chunk.BlockID{w.file.ID})
	}), errs.Stale)
	w.wantOn(w.file.ID, 1, 2, 3, 4)
}

func TestBlockFreedWhileMoving(t *testing.T) {
	w := newMoving(t)
	w.group.before = func(op state.Internal) error {
		if _, ok := op.(*state.MoveBlocks); ok {
			w.free(w.file)
		}
		return nil
	}
	w.must(w.step())
	w.wantOn(w.file.ID, 1, 2, 3, 4)
	w.passGrace()
	w.must(w.step())
	w.must(w.delete())
	w.wantOn(w.file.ID)
}

func TestEndangeredBlocksMoveFirst(t *testing.T) {
	w := newWorld(t, 3)
	safe, endangered := w.write(), w.write(2, 3)
	w.addServer()
	w.submit(&state.SetServerState{Server: meta.ChunkRef(2), From: meta.ServerActive, To: meta.ServerDraining})
	w.group.before = func(state.Internal) error { // a change of the map ends the pass after its first batch
		w.submit(&state.SetPolicy{DownAfter: 1})
		return nil
	}
	w.must(NewRebalancer(w.Env).Pass(w.ctx))
	w.wantOn(endangered.ID, 1, 4) // server 3 is left to the repair
	w.wantOn(safe.ID, 1, 2, 3)
}

func TestMoveComparesWhatItFinds(t *testing.T) {
	w := newMoving(t)
	w.store(ownerOf(w.session), w.file.ID, []byte("the CONTENT"), 4)
	for id := range chunk.ServerID(3) {
		w.stores[id+1].fail(errAway)
	}
	w.must(w.step())
	if r := w.r.Progress(); r.Blocks != 1 || r.Blocked != noReadableCopy {
		t.Fatalf("without a listed copy to compare with, the report is %+v", r)
	}
	for id := range chunk.ServerID(3) {
		w.stores[id+1].fail(nil)
	}
	w.wantToFinish()
	data, err := chunk.Get(w.ctx, w.stores[4], w.worker().Grant(chunk.RightRead), w.file.ID, 0, w.file.Len)
	if err != nil || string(data) != "the content" {
		t.Errorf("the new server has %q, %v", data, err)
	}
}
