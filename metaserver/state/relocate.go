package state

import (
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// ReserveBlocks records the blocks that compaction is about to write, and frees those that it
// reserved before and never published.
type ReserveBlocks struct{ Reservation tree.Reservation }

// Wire codes the reservation.
func (x *ReserveBlocks) Wire(c *wire.Coder) { x.Reservation.Wire(c) }

func (x *ReserveBlocks) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	return nil, tree.Reserve(tx, st, x.Reservation)
}

// ReserveForDrive is ReserveBlocks for the blocks of a drive, which must be in this group. Only the
// group that has the drive can delete them.
type ReserveForDrive struct {
	Drive       meta.DriveID
	Reservation tree.Reservation
}

// Wire codes the fields in order.
func (x *ReserveForDrive) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	x.Reservation.Wire(c)
}

func (x *ReserveForDrive) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	return nil, tree.ReserveFor(tx, st, d.Layer, x.Reservation)
}

// Relocate publishes reserved blocks: see tree.Space.Relocate.
type Relocate struct {
	Drive  meta.DriveID
	Blocks []tree.Relocation
}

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

func (x *Relocate) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if err == nil {
		err = checkNoMergeInFamily(tx, d.Layer)
	}
	if err == nil && m.version >= meta.GateForks { // undo records may be missing
		err = CheckNotRestoring(tx)
	}
	if err != nil {
		return nil, err
	}
	return nil, m.space(&d).Relocate(tx, st, x.Blocks)
}
