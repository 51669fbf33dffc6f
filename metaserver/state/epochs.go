package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
)

// PruneEpochs forgets the placement epochs up to Last, but never the newest; group 0. It needs
// meta.ClusterV3. Result: *meta.EmptyResult.
type PruneEpochs struct{ Last uint64 }

func (*PruneEpochs) internalKind() uint8 { return kindPruneEpochs }

// Wire codes the epoch.
func (x *PruneEpochs) Wire(c *wire.Coder) { c.U64(&x.Last) }

func pruneEpochs(tx kv.Tx, op *PruneEpochs) error {
	m, _, err := ReadMap(tx)
	if err != nil {
		return err
	}
	for i := 0; i < len(m.Placements)-1 && m.Placements[i].Epoch <= op.Last; i++ {
		tx.Delete(keyPlacement(m.Placements[i].Epoch))
	}
	return bumpMapVersion(tx)
}
