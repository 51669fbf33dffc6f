package tree

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

func TestPieceOfALostRecordIsNoLeak(t *testing.T) {
	tx, id := kv.NewMem().Begin(), chunk.BlockID{1}
	tx.Set(Space{Layer: 1}.extentKey(1, 0), encode(&extent{Extent: meta.Extent{Kind: meta.ExtentBlock, Len: 1, Block: id}}))
	for piece, lost := range map[chunk.BlockID]bool{id: true, (&chunk.Layout{Tag: 7}).PieceID(id, 2): true, {2}: false} {
		if err := CheckNoLostRecords(tx, []chunk.BlockID{piece}, t.Context().Err); errs.Is(err, errs.Corrupt) != lost {
			t.Errorf("piece %v: %v", piece, err)
		}
	}
}
