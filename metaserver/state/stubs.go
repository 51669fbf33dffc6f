package state

import (
	"cmp"
	"maps"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A deleted fork that was merged or copied from leaves a stub and its tier policy, for the blocks that it
// wrote. A stub never gains a block, so one that a search finds unused stays unused.

const stubSearchPage = 4096 // block records

// UnusedStubs lists the stubs without a live block. If there is any stub, it reads the whole
// block table, each page in its own call of read.
func UnusedStubs(read func(func(kv.View) error) error) ([]meta.LayerID, error) {
	unused := map[meta.LayerID]bool{}
	err := read(func(v kv.View) error {
		all, err := layers.All(v)
		for _, l := range all {
			if l.IsStub() {
				unused[l.ID] = true
			}
		}
		return cmp.Or(err, CheckNotRestoring(v)) // blocks may be missing
	})
	if err != nil || len(unused) == 0 {
		return nil, err
	}
	err = tree.WalkLiveBlocks(read, chunk.BlockID{}, stubSearchPage, func(page []tree.LiveBlock) error {
		for _, b := range page {
			delete(unused, b.Rec.Layer)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(unused)), nil
}

// DropStubs deletes stubs that UnusedStubs has found, and their tier policies.
type DropStubs struct{ Layers []meta.LayerID }

// Wire codes the list.
func (x *DropStubs) Wire(c *wire.Coder) { wire.List(c, &x.Layers, wire.Uint[meta.LayerID]) }

func (x *DropStubs) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	for _, id := range x.Layers {
		if err := layers.DropStub(tx, id, forgetTiers); err != nil {
			return nil, err
		}
	}
	return nil, nil
}
