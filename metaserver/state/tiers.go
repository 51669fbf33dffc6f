package state

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// The operations of this file need meta.ClusterV2. Their result is *meta.EmptyResult.

// SetTiers replaces a drive's tier policy. It is also the stored record, which
// stays when the policy is empty: the drive may still have cold blocks.
type SetTiers struct {
	Drive  meta.DriveID
	Policy meta.TierPolicy
}

func (*SetTiers) internalKind() uint8 { return kindSetTiers }

// Wire codes the fields in order.
func (x *SetTiers) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U8(&x.Policy.Erasure.Data)
	c.U8(&x.Policy.Erasure.Parity)
	c.I64((*int64)(&x.Policy.ColdAfter))
	c.String(&x.Policy.Bucket)
	c.I64((*int64)(&x.Policy.TierAfter))
}

// ConvertBlocks is tree.Convert.
type ConvertBlocks struct{ Done, Next tree.Conversions }

func (*ConvertBlocks) internalKind() uint8 { return kindConvertBlocks }

// Wire codes the fields in order.
func (x *ConvertBlocks) Wire(c *wire.Coder) {
	x.Done.Wire(c)
	x.Next.Wire(c)
}

// ForgetObjects takes deleted objects off the list of discarded ones.
type ForgetObjects struct{ IDs []chunk.BlockID }

func (*ForgetObjects) internalKind() uint8 { return kindForgetObjects }

// Wire codes the list.
func (x *ForgetObjects) Wire(c *wire.Coder) {
	wire.List(c, &x.IDs, func(c *wire.Coder, id *chunk.BlockID) { id.Wire(c) })
}

func keyTiers(d meta.DriveID) []byte { return key64(spaceTiers, uint64(d)) }

func setTiers(tx kv.Tx, op *SetTiers) error {
	d, err := LoadDrive(tx, op.Drive)
	if err == nil && !d.Dropped {
		store(tx, keyTiers(d.ID), op)
	}
	return err
}

func dropTiers(tx kv.Tx, d meta.DriveID) error {
	_, ok, err := tx.Get(keyTiers(d))
	if ok {
		tx.Delete(keyTiers(d))
	}
	return err
}

// TieredDrive is a drive that has, or has had, a tier policy.
type TieredDrive struct {
	DriveState
	Policy meta.TierPolicy
}

// TieredDrives returns such drives of this group by the layer that owns their blocks.
func TieredDrives(v kv.View) (map[meta.LayerID]TieredDrive, error) {
	var records []SetTiers
	err := scanRecords(v, prefix(spaceTiers), func(r *SetTiers) bool {
		records = append(records, *r)
		return true
	})
	drives := map[meta.LayerID]TieredDrive{}
	for _, r := range records {
		d, err := LoadDrive(v, r.Drive)
		if err != nil {
			return nil, err
		}
		drives[d.Layer] = TieredDrive{d, r.Policy}
	}
	return drives, err
}
