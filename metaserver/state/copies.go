package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// ForgetFreed removes records of freed blocks that every member has deleted.
type ForgetFreed struct {
	Keys []tree.FreedKey
}

// Wire codes the fields in order.
func (x *ForgetFreed) Wire(c *wire.Coder) {
	wire.List(c, &x.Keys, func(c *wire.Coder, k *tree.FreedKey) {
		c.U64(&k.Index)
		k.Block.Wire(c)
	})
}

func (x *ForgetFreed) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	return nil, tree.ForgetFreed(tx, x.Keys)
}

// CopiesDone takes repaired copies off the repair list.
type CopiesDone struct {
	Copies []meta.BlockCopy
}

// Wire codes the fields in order.
func (x *CopiesDone) Wire(c *wire.Coder) {
	wire.List(c, &x.Copies, func(c *wire.Coder, b *meta.BlockCopy) { b.Wire(c) })
}

func (x *CopiesDone) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	return nil, tree.LateAck(tx, x.Copies)
}

// CopiesLost puts missing or damaged copies on the repair list.
type CopiesLost struct {
	Copies []meta.BlockCopy
}

// Wire codes the fields in order.
func (x *CopiesLost) Wire(c *wire.Coder) {
	wire.List(c, &x.Copies, func(c *wire.Coder, b *meta.BlockCopy) { b.Wire(c) })
}

func (x *CopiesLost) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	return nil, tree.MarkMissing(tx, x.Copies)
}

// MoveBlocks records that blocks have been copied to their servers in Epoch.
type MoveBlocks struct {
	Epoch uint64
	Moves []tree.BlockMove
}

// Wire codes the fields in order.
func (x *MoveBlocks) Wire(c *wire.Coder) {
	c.U64(&x.Epoch)
	wire.List(c, &x.Moves, func(c *wire.Coder, m *tree.BlockMove) { m.Wire(c) })
}

func (x *MoveBlocks) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	isForeign, err := blockFilter(tx)
	if err != nil {
		return nil, err
	}
	var skipped error
	for _, move := range x.Moves {
		foreign, err := isForeign(move.ID)
		if foreign {
			skipped = errMoving // the rebalancer must count again
		} else if err == nil {
			err = tree.MoveBlock(tx, st, x.Epoch, move)
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, skipped
}

// ForgetSurplus takes deleted copies off the surplus list.
type ForgetSurplus struct{ Copies []meta.BlockCopy }

// Wire codes the list.
func (x *ForgetSurplus) Wire(c *wire.Coder) {
	wire.List(c, &x.Copies, func(c *wire.Coder, b *meta.BlockCopy) { b.Wire(c) })
}

func (x *ForgetSurplus) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	tree.ForgetSurplus(tx, x.Copies)
	return nil, nil
}
