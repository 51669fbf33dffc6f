package state

import (
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// dropCost is the budget that the end of a deleted drive takes, for retiring its layer.
const dropCost = 64

// Reclaim does a bounded piece of queued work. Result: *meta.BytesResult, one
// byte: 1 when the queue is empty.
type Reclaim struct {
	Budget uint32 // keys
}

// Wire codes the fields in order.
func (x *Reclaim) Wire(c *wire.Coder) { c.U32(&x.Budget) }

// apply works off the queues of this group's drives in order of their ids, and then
// frees what deleted snapshots and forks have left.
func (x *Reclaim) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	done, err := m.reclaimDrives(tx, st, int(x.Budget))
	if done && err == nil {
		done, err = tree.CollectLayers(tx, st, int(x.Budget), forgetTiers)
	}
	switch {
	case err != nil:
		return nil, err
	case done:
		return &meta.BytesResult{Data: []byte{1}}, nil
	}
	return &meta.BytesResult{Data: []byte{0}}, nil
}

func (m *Machine) reclaimDrives(tx kv.Tx, st tree.Stamp, budget int) (done bool, err error) {
	queued := map[meta.LayerID]bool{}
	layer, ok, err := tree.Queued(tx, 0)
	for ok && err == nil {
		queued[layer] = true
		layer, ok, err = tree.Queued(tx, layer+1)
	}
	if err != nil || len(queued) == 0 {
		return true, err
	}
	drives, err := m.DrivesOf(tx, queued)
	left, dropped := budget, false
	for _, d := range drives {
		_, merging, mergeErr := MergeInto(tx, d.ID)
		if err := cmp.Or(err, mergeErr); err != nil {
			return false, err
		}
		if merging {
			continue
		}
		if m.version < meta.GateSharedReclaim { // each drive had its own budget
			left = budget
		}
		if d.Dropped {
			if more, err := dropPushed(tx, d.ID); err != nil || more {
				return false, err
			}
		}
		done, err := d.Space().ReclaimWithin(tx, st, &left)
		if err != nil || !done {
			return false, err
		}
		if d.Dropped {
			tx.Delete(keyDrive(d.ID))
			m.drives.ForgetDrive(d.Layer)
			if m.version < meta.GateBatchedDrops {
				return false, nil
			}
			left, dropped = left-dropCost, true
		}
	}
	if !dropped {
		return true, err
	}
	_, more, err := tree.Queued(tx, 0)
	return !more, err
}
