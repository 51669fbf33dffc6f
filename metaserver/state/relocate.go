package state

import (
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// ReserveBlocks records the blocks that compaction is about to write, and frees
// those that it reserved before and never published. It needs meta.ClusterV2.
// Result: *meta.EmptyResult.
type ReserveBlocks struct{ Reservation tree.Reservation }

func (*ReserveBlocks) internalKind() uint8 { return kindReserveBlocks }

// Wire codes the reservation.
func (x *ReserveBlocks) Wire(c *wire.Coder) { x.Reservation.Wire(c) }

// Relocate publishes reserved blocks: see tree.Space.Relocate. It needs
// meta.ClusterV2. Result: *meta.EmptyResult.
type Relocate struct {
	Drive  meta.DriveID
	Blocks []tree.Relocation
}

func (*Relocate) internalKind() uint8 { return kindRelocate }

// Wire codes the fields in order.
func (x *Relocate) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	wire.List(c, &x.Blocks, func(c *wire.Coder, r *tree.Relocation) { r.Wire(c) })
}

// Files lists the files whose data moves, in ascending order.
func (x *Relocate) Files() []meta.Ino {
	var files []meta.Ino
	for i := range x.Blocks {
		for _, m := range x.Blocks[i].Moves {
			files = append(files, m.Ino)
		}
	}
	slices.Sort(files)
	return slices.Compact(files)
}

func (m *Machine) relocate(tx kv.Tx, st tree.Stamp, op *Relocate) error {
	d, err := LoadDrive(tx, op.Drive)
	if err == nil {
		err = checkNoMergeInFamily(tx, d.Layer)
	}
	if err == nil && m.version >= meta.ClusterV3 { // undo records may be missing
		err = CheckNotRestoring(tx)
	}
	if err != nil {
		return err
	}
	return m.space(&d).Relocate(tx, st, op.Blocks)
}
