package state

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// The queue has more than a page of the family's blocks, between those of another drive and cold ones.
func TestOnlyTheFamilysFreedBlocksArePurged(t *testing.T) {
	const each = batchRecords
	move := &DriveMove{Phase: MoveReceiving, Members: []Member{{Drive: 1, Layer: 1}}}
	tx := kv.NewOverlay(newWorld(t, 1).view())
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	kinds := []struct {
		layer meta.LayerID
		cold  *chunk.Layout
	}{{1, nil}, {2, nil}, {1, &chunk.Layout{Bucket: "cold", Sums: []uint32{0}}}}
	for i := range each * len(kinds) {
		kind := i % len(kinds)
		rec := &tree.BlockRec{Len: 1, State: tree.BlockFreed, Layer: kinds[kind].layer, Cold: kinds[kind].cold}
		check(tree.ReplaceBlock(tx, tree.Stamp{Index: uint64(1 + i)}, chunk.BlockID{byte(kind), byte(i >> 8), byte(i)}, rec))
	}
	wantOthers := func(what string, list []tree.FreedBlock, err error) {
		t.Helper()
		check(err)
		var counts [3]int
		for _, f := range list {
			counts[f.Key.Block[0]]++
		}
		if counts != [3]int{0, each, each} {
			t.Errorf("%s: %v blocks of the family, of another drive, and cold", what, counts)
		}
	}
	queue := func() ([]tree.FreedBlock, error) { return tree.FreedBlocks(tx, tree.FreedKey{}, 1<<62, 1<<20) }

	store(tx, keyMove(), move)
	list, err := queue()
	check(err)
	list, err = WithoutArriving(tx, list)
	wantOthers("to be deleted before the arrival", list, err)

	for after, more := (tree.FreedKey{}), true; more; more = after != (tree.FreedKey{}) {
		var op *ForgetFreed
		op, after, err = move.NextFreedPurge(tx, after)
		check(err)
		check(tree.ForgetFreed(tx, op.Keys))
	}
	list, err = queue()
	wantOthers("left after the purge", list, err)
}
