package maintenance

import (
	"context"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

const (
	copyPoll = 20 * time.Millisecond
	// maxAwaited is more missing copies than writers have in flight.
	maxAwaited = 1 << 16
)

// AwaitCopies reports whether the blocks on the repair list get all their copies within
// meta.CopyPatience. It does not wait if one of them is older than that.
func (e *Env) AwaitCopies(ctx context.Context) (arrived bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, meta.CopyPatience)
	defer cancel()
	var waiting []chunk.BlockID
	var missing uint64
	err := e.Read(func(v kv.View) (err error) {
		if missing, _, err = tree.RepairTotals(v); err == nil && missing <= maxAwaited {
			waiting, err = blocksToRepair(v)
		}
		return err
	})
	if missing > maxAwaited {
		return false, err
	}
	bornSince := e.Clock.Now().Add(-meta.CopyPatience).Unix()
	for err == nil && len(waiting) > 0 {
		var rec tree.BlockRec
		err = e.Read(func(v kv.View) (err error) {
			rec, _, err = tree.Block(v, waiting[0])
			return err
		})
		if rec.State != tree.BlockLive || len(rec.Missing) == 0 {
			waiting = waiting[1:]
		} else if rec.Born < bornSince || retry.Sleep(ctx, copyPoll) != nil {
			break
		}
	}
	return err == nil && len(waiting) == 0, err
}

func blocksToRepair(v kv.View) (blocks []chunk.BlockID, _ error) {
	servers, err := tree.RepairTargets(v)
	for i := 0; i < len(servers) && err == nil; i++ {
		var list []tree.RepairItem
		list, err = tree.RepairList(v, servers[i], chunk.BlockID{}, maxAwaited)
		for _, item := range list {
			blocks = append(blocks, item.Block)
		}
	}
	return blocks, err
}
