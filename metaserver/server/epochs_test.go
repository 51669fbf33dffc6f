package server

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func TestOldEpochsArePruned(t *testing.T) {
	need.Time(t)
	w := newCold(t)
	w.set(fourTwo, "")
	w.settle()
	w.add(chunk.BlockID{0xaa}, []byte("copies"))
	old := w.worker().Map
	for i := range 100 { // no block changes its servers
		w.register(1, fmt.Sprint("renamed", i))
	}
	h := w.srv.replicas.get(1)
	kept := func() (n int) {
		w.must(w.srv.newClusterMaintainer().pruneEpochsIfLeft(w.ctx, func(uint32) (*meta.GroupReply, error) {
			g := w.group()
			g.Rebalance = w.r.Progress()
			return g, nil
		}))
		return len(slices.DeleteFunc(w.worker().Map.Placements, func(p meta.PlacementInfo) bool { return p.Servers == nil }))
	}
	w.balance()
	if n := kept(); n != 106 {
		t.Fatalf("%d epochs are left before mounts have the new map", n)
	}
	w.rEnv.skip(time.Hour)
	w.balance()
	h.streams.staleMaps.Store(1)
	if n := kept(); n != 106 {
		t.Fatalf("%d epochs are left beside a mount of the first release", n)
	}
	h.streams.staleMaps.Store(0)
	if n, view := kept(), w.worker().Map; n != 42 || view.Epoch() != 106 {
		t.Fatalf("%d of %d epochs are left", n, view.Epoch())
	}
	for i := range w.blocks {
		if epoch := w.record(i).Epoch; epoch != 106 {
			t.Errorf("block %d is in epoch %d", i, epoch)
		}
	}
	w.fsck(false)

	// A mount wakes up with its old map, whose servers are not those of today.
	late := chunk.BlockID{0xbb}
	pg, epoch, members, err := old.Place(late)
	w.must(err)
	others := slices.DeleteFunc([]chunk.ServerID{1, 2, 3, 4, 5, 6}, func(id chunk.ServerID) bool { return slices.Contains(members, id) })
	w.se.put(late, others[:2]...)
	block := meta.NewBlock{ID: late, PG: pg, Epoch: epoch, Len: uint32(len("block " + late.String())), Acked: others[:2], Missing: others[2:]}
	w.must(checkPlacement(&w.worker().Map, &block))
	w.se.write(w.se.file("late"), block)
	w.balance()
	w.deleteSurplus()
	w.blocks = []meta.NewBlock{block}
	w.wantPlaced()
	w.fsck(false)
}
