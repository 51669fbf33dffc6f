package state

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Before cluster version 7, a fork of which only single paths were merged left no stub when it was deleted.
// The blocks that it wrote stay live, but cannot be read, because their proofs must name the fork. Only
// the chunk servers still know its id, so fsck asks them and proposes a RestoreStub.

// stubSamples bounds MissingStub.Blocks. There are several in case one is lost.
const stubSamples = 8

// MissingStub is a layer that has neither a record nor a drive, although a family uses its blocks.
type MissingStub struct {
	Layer  meta.LayerID
	Family string           // the name of the family's first drive
	Extent tree.ExtentKey   // of that family, in one of the blocks
	Blocks []tree.LiveBlock // some of them
}

// MissingStubs reads the whole block table. It also reads all extents if a block's layer is unknown.
func MissingStubs(v kv.View) (missing []MissingStub, _ error) {
	owners, err := BlockOwners(v)
	if err != nil {
		return nil, err
	}
	isUnknown := func(id meta.LayerID) bool { _, ok := owners[id]; return !ok }
	samples := map[meta.LayerID][]tree.LiveBlock{}
	err = tree.ScanBlocks(v, chunk.BlockID{}, func(id chunk.BlockID, rec tree.BlockRec) bool {
		if rec.State == tree.BlockLive && isUnknown(rec.Layer) && len(samples[rec.Layer]) < stubSamples {
			samples[rec.Layer] = append(samples[rec.Layer], tree.LiveBlock{ID: id, Rec: rec})
		}
		return true
	})
	if err != nil || len(samples) == 0 {
		return nil, err
	}
	all, err := layers.All(v)
	if err != nil {
		return nil, err
	}
	names, families := map[meta.LayerID]string{}, map[meta.LayerID]string{}
	for _, l := range all { // a root comes before its family
		names[l.ID] = l.Name
		families[l.ID] = names[l.Root]
	}
	err = tree.EachBlockUse(v, func(extent tree.ExtentKey, b tree.LiveBlock) {
		if family, ok := families[extent.Layer()]; ok && samples[b.Rec.Layer] != nil {
			missing = append(missing, MissingStub{b.Rec.Layer, family, bytes.Clone(extent), samples[b.Rec.Layer]})
			delete(samples, b.Rec.Layer)
		}
	})
	return missing, err
}

// RestoreStub gives a MissingStub its record, in the family that has Extent. The fork's name and its own
// tier policy are not restored.
type RestoreStub struct {
	Layer  meta.LayerID
	Writer meta.DriveID // the deleted fork, as the chunk servers have recorded it
	Extent tree.ExtentKey
}

// Wire codes the fields in order.
func (x *RestoreStub) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Layer)
	wire.Uint(c, &x.Writer)
	c.Bytes((*[]byte)(&x.Extent))
}

func (x *RestoreStub) apply(m *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	if err := checkIdle(tx, m.Group, 0); err != nil { // a move may have passed the layer's blocks
		return nil, err
	}
	return nil, x.Put(tx)
}

// Put checks the stub and stores it. fsck calls it on a kv.Overlay, to check files as they will be after the repair.
func (x *RestoreStub) Put(tx kv.Tx) error {
	if err := x.checkForgotten(tx); err != nil {
		return err
	}
	user, userErr := layers.Find(tx, x.Extent.Layer())
	uses, err := x.Extent.UsesBlockOf(tx, x.Layer)
	if err := cmp.Or(userErr, err); err != nil {
		return err
	}
	if !uses || user == nil || user.Root >= x.Layer {
		return errs.E("", errs.Stale, fmt.Sprintf("the extent does not show which family uses the blocks of layer %d", x.Layer), nil).
			WithHint("run `agentdrive fsck --repair` again")
	}
	layers.PutStub(tx, x.Layer, user.Root, layers.Origin{Drive: x.Writer})
	return nil
}

// checkForgotten refuses a layer or a writer that the group knows, in any family.
func (x *RestoreStub) checkForgotten(v kv.View) error {
	drives, drivesErr := GroupDrives(v)
	all, layersErr := layers.All(v)
	away, err := isAway(v, x.Writer)
	if err := cmp.Or(drivesErr, layersErr, err); err != nil {
		return err
	}
	var known []Member
	for _, d := range drives {
		known = append(known, Member{d.ID, d.Layer})
	}
	for _, l := range all {
		known = append(known, Member{l.Drive, l.ID})
	}
	if slices.ContainsFunc(known, func(m Member) bool { return m.Layer == x.Layer }) {
		return errs.E("", errs.Exist, fmt.Sprintf("layer %d has a record", x.Layer), nil)
	}
	if x.Writer == 0 || x.Writer.IsSnapshot() || away || slices.ContainsFunc(known, func(m Member) bool { return m.Drive == x.Writer }) {
		return errs.E("", errs.Invalid, fmt.Sprintf("drive %d is not the deleted fork of layer %d", x.Writer, x.Layer), nil)
	}
	return nil
}
