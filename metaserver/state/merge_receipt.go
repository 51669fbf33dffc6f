package state

import (
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// MergeReceipt is the result of a committed merge or rollback. It answers a
// call that is repeated because its reply was lost: a second rollback would discard newer writes.
type MergeReceipt struct {
	Request                             uint64
	Added, Modified, Removed, Conflicts uint64
}

// Wire codes the fields in order.
func (x *MergeReceipt) Wire(c *wire.Coder) {
	c.U64(&x.Request)
	c.U64(&x.Added)
	c.U64(&x.Modified)
	c.U64(&x.Removed)
	c.U64(&x.Conflicts)
}

// keptReceipts is how many merges and rollbacks from one drive can be repeated safely.
const keptReceipts = 1024

// mergeReceipts is the record of a source drive's last receipts, oldest first.
type mergeReceipts struct{ list []MergeReceipt }

// Wire codes the list.
func (x *mergeReceipts) Wire(c *wire.Coder) {
	wire.List(c, &x.list, func(c *wire.Coder, r *MergeReceipt) { r.Wire(c) })
}

func addReceipt(tx kv.Tx, source meta.DriveID, r MergeReceipt) error {
	var rec mergeReceipts
	if _, err := load(tx, keyMergeReceipt(source), &rec); err != nil || r.Request == 0 {
		return err
	}
	rec.list = append(rec.list[max(0, len(rec.list)+1-keptReceipts):], r)
	store(tx, keyMergeReceipt(source), &rec)
	return nil
}

func keyMergeReceipt(source meta.DriveID) []byte { return key64(spaceMergeReceipt, uint64(source)) }

func (x *Merge) receipt(r meta.MergeReply) MergeReceipt {
	return MergeReceipt{Request: x.Request, Added: r.Added, Modified: r.Modified, Removed: r.Removed, Conflicts: r.ConflictCount}
}

// earlierReply returns a reply that is Applied if the same request has been committed before.
func (x *Merge) earlierReply(v kv.View, target string) (meta.MergeReply, error) {
	var rec mergeReceipts
	_, err := load(v, keyMergeReceipt(x.From.Drive), &rec)
	i := slices.IndexFunc(rec.list, func(r MergeReceipt) bool { return r.Request == x.Request })
	if err != nil || i < 0 {
		return meta.MergeReply{}, err
	}
	r := rec.list[i]
	return meta.MergeReply{Target: target, Applied: true, Added: r.Added, Modified: r.Modified, Removed: r.Removed, ConflictCount: r.Conflicts}, nil
}
