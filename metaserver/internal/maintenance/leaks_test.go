package maintenance

import (
	"context"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// leaky is a world in which a mount has stored a block after its session was swept.
type leaky struct {
	*world
	ended chunk.Owner
	leaks *LeakCollector
}

func newLeaky(t *testing.T) *leaky {
	w := &leaky{world: newWorld(t, 3)}
	w.ended, w.leaks = ownerOf(w.endSessionWith(unpublished)), NewLeakCollector(w.Env)
	w.must(w.delete())
	w.store(w.ended, unpublished, []byte("x"), 1, 3)
	w.must(w.leaks.Pass(w.ctx))
	return w
}

func (w *leaky) nextDay() error {
	w.clock.Advance(LeakInterval)
	return w.leaks.Pass(w.ctx)
}

func (w *leaky) wantAfterDays(days int, servers ...chunk.ServerID) {
	w.t.Helper()
	for range days {
		w.must(w.nextDay())
	}
	w.wantOn(unpublished, servers...)
}

func TestOnlyLeakedBlocksAreDeleted(t *testing.T) {
	w := newLeaky(t)
	f := w.write()
	w.submit(&state.SetTiers{Drive: 1, Policy: toShards})
	w.passGrace()
	w.must(NewTierer(w.Env).Pass(w.ctx))
	pending, reserved, foreign, adopted := chunk.BlockID{0xe1}, chunk.BlockID{0xe2}, chunk.BlockID{0xe3}, chunk.BlockID{0xe4}
	owners := map[chunk.BlockID]chunk.Owner{pending: ownerOf(w.session), reserved: {Group: 1}, foreign: {Group: 2}, adopted: w.ended}
	for id, owner := range owners {
		w.store(owner, id, []byte("x"), 2)
	}
	w.submit(&state.ReserveBlocks{Reservation: tree.Reservation{Blocks: []tree.ReservedBlock{{ID: reserved, Len: 1}}}})
	w.wantAfterDays(1, 1, 3)
	w.do(&meta.Write{
		Ino: w.create(), Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentBlock, Block: adopted}},
		Blocks: []meta.NewBlock{{ID: adopted, Epoch: 3, Len: 1, Acked: []chunk.ServerID{2}}},
	})
	w.stores[3].fail(errAway)
	w.wantAfterDays(3, 3)
	w.wantOn(f.ID, 1, 2, 3) // surplus copies are the rebalancer's
	layout := w.record(f.ID).Cold
	for i, server := range layout.Servers {
		w.wantOn(layout.PieceID(f.ID, i), server)
	}
	for id := range owners {
		w.wantOn(id, 2)
	}
}

func TestLeaksWaitForABackup(t *testing.T) {
	w := newLeaky(t)
	w.group.hold = w.clock.Now()
	w.wantAfterDays(4, 1, 3)
	w.group.hold = time.Time{}
	w.wantAfterDays(1)
}

func TestLeaksStayAfterARollback(t *testing.T) {
	w := newLeaky(t)
	w.wantAfterDays(1, 1, 3)
	w.submit(&state.SetRollback{Witnessed: chunk.Position{Index: 1 << 40}})
	w.wantAfterDays(4, 1, 3)
	w.submit(&state.SetRollback{Epoch: 1})
	w.wantAfterDays(2)
}

func TestManyLeaksAreLeftToTheOperator(t *testing.T) {
	w := newLeaky(t)
	w.store(w.ended, chunk.BlockID{1}, make([]byte, chunk.MaxBlock), 2)
	w.wantAfterDays(4, 1, 3)
}

// Its successor may have published the block.
func TestDeposedLeaderDeletesNoLeak(t *testing.T) {
	w := newLeaky(t)
	w.wantAfterDays(1, 1, 3)
	w.group.deposed = true
	w.wantKind(w.nextDay(), errs.NotLeader)
	w.wantOn(unpublished, 1, 3)
	w.group.deposed, w.group.term = false, 2
	w.wantAfterDays(2, 1, 3) // the new term waits, and searches
	w.wantAfterDays(1)
}

func TestFailingServerKeepsOnlyItsOwnLeaks(t *testing.T) {
	w := newLeaky(t)
	w.wantAfterDays(1, 1, 3)
	w.stores[1].fail(errDisk, "Delete")
	w.wantKind(w.nextDay(), errs.IO)
	w.wantOn(unpublished, 1)
}

func TestFailingLeakSearchIsReported(t *testing.T) {
	w := newLeaky(t)
	w.stores[1].fail(errDisk, "List")
	ctx, cancel := context.WithCancel(w.ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { w.leaks.Run(ctx) })
	// The first pass only notes the term, and the last is not due.
	for _, pause := range []time.Duration{LeakInterval, LeakInterval, LeakInterval, LeakGrace / 2} {
		w.clock.AwaitWaiters(1)
		w.clock.Advance(pause)
	}
	w.clock.AwaitWaiters(1)
	if jobs := w.Failures.Report(); len(jobs) != 1 {
		t.Errorf("failing jobs: %v", jobs)
	}
}
