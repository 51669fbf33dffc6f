package state

import (
	"cmp"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetTiers replaces a drive's tier policy. It is also the stored record, which
// stays when the policy is empty: the drive may still have cold blocks.
type SetTiers struct {
	Drive  meta.DriveID
	Policy meta.TierPolicy
}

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

// Wire codes the fields in order.
func (x *ConvertBlocks) Wire(c *wire.Coder) {
	x.Done.Wire(c)
	x.Next.Wire(c)
}

func (x *ConvertBlocks) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	isForeign, err := blockFilter(tx)
	var done tree.Conversions
	for i := 0; i < len(x.Done.List) && err == nil; i++ {
		var foreign bool
		if foreign, err = isForeign(x.Done.List[i].ID); !foreign {
			done.List = append(done.List, x.Done.List[i])
		}
	}
	if err != nil {
		return nil, err
	}
	return nil, tree.Convert(tx, st, done, x.Next)
}

// ForgetObjects takes deleted objects off the list of discarded ones.
type ForgetObjects struct{ IDs []chunk.BlockID }

// Wire codes the list.
func (x *ForgetObjects) Wire(c *wire.Coder) {
	wire.List(c, &x.IDs, func(c *wire.Coder, id *chunk.BlockID) { id.Wire(c) })
}

func (x *ForgetObjects) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	tree.ForgetObjects(tx, x.IDs)
	return nil, nil
}

func keyTiers(d meta.DriveID) []byte { return key64(spaceTiers, uint64(d)) }

func (x *SetTiers) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := LoadDrive(tx, x.Drive)
	if err == nil && d.ID.IsSnapshot() {
		err = errReadOnlySnapshot(&d)
	}
	if err == nil && !d.Dropped {
		store(tx, keyTiers(d.ID), x)
	}
	return nil, err
}

func copyTiers(tx kv.Tx, from, to meta.DriveID) error {
	var rec SetTiers
	ok, err := load(tx, keyTiers(from), &rec)
	if ok {
		store(tx, keyTiers(to), &SetTiers{to, rec.Policy})
	}
	return err
}

func forgetTiers(tx kv.Tx, d meta.DriveID) { tx.Delete(keyTiers(d)) }

// dropTiers deletes the policy of a deleted drive. That of a layered one stays as long as its
// layer's record, for the blocks that relatives keep. A BlockOwner.Keeper may also have made
// blocks of deleted relatives cold, so it leaves its policy to the family's root, if that has none.
func dropTiers(tx kv.Tx, d *DriveState, key []byte) error {
	_, ok, getErr := tx.Get(key)
	l, err := layers.Find(tx, d.Layer)
	if err := cmp.Or(getErr, err); err != nil || !ok {
		return err
	}
	if l == nil {
		forgetTiers(tx, d.ID)
		return nil
	}
	root, err := layers.Get(tx, l.Root)
	if err != nil {
		return err
	}
	if _, ok, err := tx.Get(keyTiers(root.Drive)); err != nil || ok {
		return err
	}
	if older, err := hasOlderRelative(tx, l); err != nil || older {
		return err
	}
	return copyTiers(tx, d.ID, root.Drive)
}

func tierPolicies(v kv.View) (map[meta.DriveID]meta.TierPolicy, error) {
	policies := map[meta.DriveID]meta.TierPolicy{}
	return policies, scanRecords(v, prefix(spaceTiers), func(r *SetTiers) bool {
		policies[r.Drive] = r.Policy
		return true
	})
}

// TieredDrive is a drive that has, or has had, a tier policy.
type TieredDrive struct {
	DriveState
	Policy meta.TierPolicy
}

// TieredDrives returns such drives of this group by the layer that owns their blocks. The blocks
// of a deleted drive count for their BlockOwner.Keeper, and follow its policy if it has one.
// Otherwise they follow that of their writer, or else of the family's root.
func TieredDrives(v kv.View) (map[meta.LayerID]TieredDrive, error) {
	drives := map[meta.LayerID]TieredDrive{}
	policies, err := tierPolicies(v)
	if err != nil || len(policies) == 0 {
		return drives, err
	}
	owners, err := BlockOwners(v)
	for layer, o := range owners { // the order does not matter
		policy, ok := policies[o.Keeper.ID]
		if !ok {
			policy, ok = policies[o.Writer]
		}
		if !ok {
			policy, ok = policies[o.root]
		}
		if ok && o.Keeper.ID != 0 {
			drives[layer] = TieredDrive{o.Keeper, policy}
		}
	}
	return drives, err
}
