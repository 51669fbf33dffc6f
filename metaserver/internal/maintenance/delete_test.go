package maintenance

import (
	"context"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// unpublished is a block that no file has.
var unpublished = chunk.BlockID{0xee}

func (w *world) deleteWith(d *Deleter) error {
	g, err := d.Next()
	w.must(err)
	w.must(d.m.BeginPass(w.ctx, true))
	return d.Delete(w.ctx, g)
}

func (w *world) delete() error { return w.deleteWith(NewDeleter(w.worker())) }

func (w *world) passGrace() { w.clock.Advance(testGrace + time.Second) }

// endSessionWith ends a new session that has stored a block.
func (w *world) endSessionWith(id chunk.BlockID, servers ...chunk.ServerID) *state.Session {
	s := w.open()
	w.store(ownerOf(s), id, []byte("x"), servers...)
	w.submit(&state.CloseSession{Session: s.ID})
	return s
}

// wantGarbage checks the numbers of freed blocks and closed sessions that are still recorded.
func (w *world) wantGarbage(freed, closed int) {
	w.t.Helper()
	blocks := read(w, func(v kv.View) ([]tree.FreedBlock, error) { return tree.FreedBlocks(v, tree.FreedKey{}, 1<<62, 100) })
	sessions := read(w, func(v kv.View) ([]state.Session, error) { return state.Closed(v, 0, 100) })
	if len(blocks) != freed || len(sessions) != closed {
		w.t.Fatalf("%d freed blocks and %d closed sessions are recorded, want %d and %d", len(blocks), len(sessions), freed, closed)
	}
}

func TestFreedBlockWaitsForGraceAndBackups(t *testing.T) {
	w := newWorld(t, 3)
	f, kept := w.write(), w.write()
	w.free(f)
	w.must(w.delete())
	w.wantOn(f.ID, 1, 2, 3)
	w.group.hold = w.clock.Now()
	w.passGrace()
	w.must(w.delete())
	w.wantOn(f.ID, 1, 2, 3)
	w.group.hold = time.Time{}
	w.must(w.delete())
	w.wantOn(f.ID)
	w.wantOn(kept.ID, 1, 2, 3)
}

// A block of an epoch that never was is looked for everywhere, not forgotten.
func TestFreedBlockOfNoEpoch(t *testing.T) {
	w := newWorld(t, 3)
	f := file{meta.NewBlock{ID: unpublished, Epoch: 1 << 40, Len: 1, Acked: []chunk.ServerID{1}}, w.create()}
	w.store(ownerOf(w.session), f.ID, []byte("x"), 1, 3)
	w.do(&meta.Write{Ino: f.ino, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentBlock, Block: f.ID}}, Blocks: []meta.NewBlock{f.NewBlock}})
	w.free(f)
	w.passGrace()
	w.must(w.delete())
	w.wantOn(f.ID)
}

// The other servers go on, and the garbage is forgotten only when the last has deleted it.
func TestDeletionOutlastsAFailingServer(t *testing.T) {
	for name, c := range map[string]struct {
		err     error
		methods []string
	}{
		"away": {errAway, nil}, "away midway": {errAway, []string{"Delete"}}, "bad disk": {errDisk, []string{"Delete"}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 3)
			f, live := w.write(), chunk.BlockID{0xef}
			w.free(f)
			w.store(ownerOf(w.session), live, []byte("x"), 1, 2)
			w.endSessionWith(unpublished, 1, 2, 3)
			w.passGrace()
			w.stores[1].fail(c.err, c.methods...)
			if err := w.delete(); (err == nil) != Away(c.err) {
				t.Errorf("the pass returned %v", err)
			}
			w.wantOn(f.ID, 1)
			w.wantOn(unpublished, 1)
			w.wantGarbage(1, 1)

			w.stores[1].fail(nil)
			w.must(w.delete())
			w.wantOn(f.ID)
			w.wantOn(unpublished)
			w.wantOn(live, 1, 2)
			w.wantGarbage(0, 0)
		})
	}
}

func TestNextLeaderFinishesADeletion(t *testing.T) {
	w := newWorld(t, 3)
	f, published := w.write(), w.write()
	w.free(f)
	w.store(ownerOf(w.session), unpublished, []byte("x"), 1, 2, 3)
	w.submit(&state.CloseSession{Session: w.session.ID})
	w.passGrace()
	w.must(w.startRun(w.ctx))
	w.group.deposed = true
	w.wantKind(w.delete(), errs.NotLeader)
	w.wantGarbage(1, 1)
	w.group.deposed, w.group.term = false, 2
	w.must(w.delete())
	w.wantGarbage(0, 0)
	w.wantOn(unpublished)
	w.wantOn(published.ID, 1, 2, 3)
}

func TestAbsentServerHoldsUpNoLaterSession(t *testing.T) {
	w := newWorld(t, 3)
	for i := range byte(SweepBatch + 1) {
		w.endSessionWith(chunk.BlockID{0xee, i}, 1, 2)
	}
	w.stores[2].fail(errAway)
	d := NewDeleter(w.worker())
	w.must(w.deleteWith(d))
	w.must(w.deleteWith(d))
	w.wantOn(chunk.BlockID{0xee, SweepBatch}, 2)
}

// witness has all chunk servers remember a position, as if another leader had announced it.
func (w *world) witness(at chunk.Position) {
	m := w.worker()
	for id := range w.stores {
		w.must(m.Ask(w.ctx, id, func(ctx context.Context, c *chunkclient.Client) error {
			_, err := c.Report(ctx, m.Grant(chunk.RightRead), at, nil)
			return err
		}))
	}
}

func TestOutdatedMetadataDeletesNothing(t *testing.T) {
	w := newWorld(t, 3)
	w.endSessionWith(unpublished, 1, 2, 3)
	w.must(w.startRun(w.ctx))
	w.witness(chunk.Position{Index: 1 << 30, Run: 1})
	wantKept := func(recorded bool) {
		t.Helper()
		w.wantOn(unpublished, 1, 2, 3)
		if got := read(w, state.Rollback).Pending(); got != recorded {
			t.Fatalf("the rollback is recorded: %v, want %v", got, recorded)
		}
	}
	w.group.deposed = true // so the position may be its successor's
	w.wantKind(w.delete(), errs.NotLeader)
	wantKept(false)
	w.group.deposed, w.group.before = false, refuse[*state.SetRollback](errDisk)
	w.wantKind(w.delete(), errs.IO)
	wantKept(false)
	w.group.before = nil
	w.must(w.delete())
	wantKept(true)

	w.submit(new(read(w, state.Rollback).Accepting(chunk.Position{})))
	w.must(w.delete())
	w.wantOn(unpublished)
}

func TestSupersededLeaderStops(t *testing.T) {
	w := newWorld(t, 3)
	w.endSessionWith(unpublished, 1, 2, 3)
	w.witness(chunk.Position{Epoch: state.SetRollback{}.Reincarnated(chunk.Position{}, 0).Epoch, Index: 1, Run: 1})
	w.wantKind(w.delete(), errs.Mismatch)
	w.wantKind(w.stopped, errs.Mismatch)
	w.wantOn(unpublished, 1, 2, 3)
}
