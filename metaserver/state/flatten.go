package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Flatten builds a part of a layer's shortcut: see layers.Flatten. It changes nothing that
// a drive shows, so it needs no barrier, and may come between the entries of a merge.
type Flatten struct {
	Layer, To meta.LayerID
	Budget    uint32 // names
}

// Wire codes the fields in order.
func (x *Flatten) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Layer)
	wire.Uint(c, &x.To)
	c.U32(&x.Budget)
}

func (x *Flatten) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	return nil, layers.Flatten(tx, x.Layer, x.To, int(x.Budget))
}

// DropShortcut discards the shortcut of a deleted drive's layer, which no living drive uses.
type DropShortcut struct{ Layer meta.LayerID }

// Wire codes the layer.
func (x *DropShortcut) Wire(c *wire.Coder) { wire.Uint(c, &x.Layer) }

func (x *DropShortcut) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	return nil, layers.DropShortcut(tx, x.Layer)
}
