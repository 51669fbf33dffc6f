package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// PruneEpochs forgets the placement epochs up to Last, but never the newest; group 0.
type PruneEpochs struct{ Last uint64 }

// Wire codes the epoch.
func (x *PruneEpochs) Wire(c *wire.Coder) { c.U64(&x.Last) }

func (x *PruneEpochs) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	m, _, err := ReadMap(tx)
	if err != nil {
		return nil, err
	}
	for i := 0; i < len(m.Placements)-1 && m.Placements[i].Epoch <= x.Last; i++ {
		tx.Delete(keyPlacement(m.Placements[i].Epoch))
	}
	return nil, bumpMapVersion(tx)
}
