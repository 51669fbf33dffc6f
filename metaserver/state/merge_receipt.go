package state

import (
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// MergeReceipt is the result of the last committed merge or rollback from a drive. It answers a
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

func keyMergeReceipt(source meta.DriveID) []byte { return key64(spaceMergeReceipt, uint64(source)) }

func (x *Merge) receipt(r meta.MergeReply) MergeReceipt {
	return MergeReceipt{Request: x.Request, Added: r.Added, Modified: r.Modified, Removed: r.Removed, Conflicts: r.ConflictCount}
}

// earlierReply returns a reply that is Applied if the same request has been committed before.
func (x *Merge) earlierReply(v kv.View, target string) (meta.MergeReply, error) {
	var r MergeReceipt
	_, err := load(v, keyMergeReceipt(x.From.Drive), &r)
	if err != nil || x.Request == 0 || r.Request != x.Request {
		return meta.MergeReply{}, err
	}
	return meta.MergeReply{Target: target, Applied: true, Added: r.Added, Modified: r.Modified, Removed: r.Removed, ConflictCount: r.Conflicts}, nil
}
