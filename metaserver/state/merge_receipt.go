package state

import (
	"bytes"
	"encoding/binary"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// MergeReceipt is the result of a committed merge or rollback. It answers a call that the client repeats
// because the reply was lost. Running the call again would be wrong: for example, a second rollback
// would discard what was written after the first.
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

// keptReceipts is how many receipts each source drive keeps. A call that is repeated after more merges than that runs again.
const keptReceipts = 1024

// mergeReceipts is the record of a source drive's last receipts, oldest first.
type mergeReceipts struct{ list []MergeReceipt }

// Wire codes the list.
func (x *mergeReceipts) Wire(c *wire.Coder) {
	wire.List(c, &x.list, func(c *wire.Coder, r *MergeReceipt) { r.Wire(c) })
}

// addReceipt appends a receipt, and drops the oldest if there are too many. A call without a Request gets none.
func addReceipt(tx kv.Tx, source meta.DriveID, r MergeReceipt) error {
	var rec mergeReceipts
	if _, err := load(tx, keyMergeReceipt(source), &rec); err != nil || r.Request == 0 {
		return err
	}
	dropped := max(0, len(rec.list)+1-keptReceipts)
	if err := deleteDetails(tx, source, rec.list[:dropped]); err != nil {
		return err
	}
	rec.list = append(rec.list[dropped:], r)
	store(tx, keyMergeReceipt(source), &rec)
	return nil
}

func dropReceipts(tx kv.Tx, source *DriveState, key []byte) error {
	if source.ID.IsSnapshot() {
		return nil
	}
	var rec mergeReceipts
	if _, err := load(tx, key, &rec); err != nil {
		return err
	}
	tx.Delete(key)
	return deleteDetails(tx, source.ID, rec.list)
}

func deleteDetails(tx kv.Tx, source meta.DriveID, receipts []MergeReceipt) error {
	for _, r := range receipts {
		key := keyMergeDetails(source, r.Request)
		if _, ok, err := tx.Get(key); err != nil {
			return err
		} else if ok {
			tx.Delete(key)
		}
	}
	return nil
}

// mergeDetails is the part of a reply that a receipt lacks, such as the list of conflicts. It has a key of its own,
// because the list of receipts is written again at each merge. From meta.ClusterV4 on, the last page of a patch carries it.
type mergeDetails meta.MergeReply

const maxDetailsBytes = 256 << 10

// detailsVersion is the version of the records that name git's programs, from meta.ClusterV7 on.
const detailsVersion = recordVersion + 1

// Wire codes the fields that a receipt lacks.
func (x *mergeDetails) Wire(c *wire.Coder) {
	c.U64(&x.Resolved)
	c.U64(&x.LeftOut)
	wire.List(c, &x.KeptRefs, func(c *wire.Coder, k *meta.KeptRef) {
		c.Bytes(&k.Repository)
		c.String(&k.Ref)
		c.String(&k.As)
	})
	wire.List(c, &x.Conflicts, func(c *wire.Coder, k *meta.Conflict) {
		c.Bytes(&k.Path)
		c.String((*string)(&k.Ours))
		c.String((*string)(&k.Theirs))
		c.String((*string)(&k.Resolution))
		c.String(&k.Reason)
	})
	if c.Version() >= detailsVersion {
		for _, paths := range []*[]meta.RawPath{&x.GitPrograms, &x.LeftOutGitPrograms} {
			wire.List(c, paths, func(c *wire.Coder, p *meta.RawPath) { c.String((*string)(p)) })
		}
	}
}

func keyMergeDetails(source meta.DriveID, request uint64) []byte {
	return binary.BigEndian.AppendUint64(keyMergeReceipt(source), request)
}

// addDetails appends the details of a reply to the last page, if there are any. It halves their lists until they fit.
func (x *Merge) addDetails(v kv.View, page *StagePatch, r meta.MergeReply) error {
	version, err := ClusterVersion(v)
	layout := uint8(recordVersion)
	if version >= meta.GateGitPrograms && len(r.GitPrograms)+len(r.LeftOutGitPrograms) > 0 {
		layout = detailsVersion
	}
	for version >= meta.GateMergeDetails && x.Request != 0 && (len(r.Conflicts)+len(r.KeptRefs) > 0 || r.LeftOut > 0 || layout == detailsVersion) {
		if value := wire.Marshal(nil, layout, (*mergeDetails)(&r)); len(value) <= maxDetailsBytes {
			page.Records = append(page.Records, Pair{keyMergeDetails(x.From.Drive, x.Request), value})
			break
		}
		r.Conflicts, r.KeptRefs = r.Conflicts[:len(r.Conflicts)/2], r.KeptRefs[:len(r.KeptRefs)/2]
		if len(r.Conflicts)+len(r.KeptRefs) == 0 {
			r.GitPrograms, r.LeftOutGitPrograms = r.GitPrograms[:len(r.GitPrograms)/2], r.LeftOutGitPrograms[:len(r.LeftOutGitPrograms)/2]
		}
	}
	return err
}

// storeReceipt stores the receipt and the details from the last page of a patch. It returns the page without the details.
func (x *Merge) storeReceipt(tx kv.Tx, page StagePatch) (*StagePatch, error) {
	key := keyMergeDetails(x.From.Drive, x.Request)
	if i := slices.IndexFunc(page.Records, func(p Pair) bool { return bytes.Equal(p.Key, key) }); i >= 0 {
		tx.Set(key, page.Records[i].Value)
		page.Records = slices.Concat(page.Records[:i], page.Records[i+1:])
	}
	return &page, addReceipt(tx, x.From.Drive, page.Receipt)
}

func keyMergeReceipt(source meta.DriveID) []byte { return key64(spaceMergeReceipt, uint64(source)) }

func (x *Merge) receipt(r meta.MergeReply) MergeReceipt {
	return MergeReceipt{Request: x.Request, Added: r.Added, Modified: r.Modified, Removed: r.Removed, Conflicts: r.ConflictCount}
}

// earlierReply returns the reply of the same request, with Applied set, if that request was committed before. Otherwise the reply is zero.
func (x *Merge) earlierReply(v kv.View, target string) (meta.MergeReply, error) {
	var rec mergeReceipts
	_, err := load(v, keyMergeReceipt(x.From.Drive), &rec)
	i := slices.IndexFunc(rec.list, func(r MergeReceipt) bool { return r.Request == x.Request })
	if err != nil || i < 0 {
		return meta.MergeReply{}, err
	}
	r := rec.list[i]
	reply := meta.MergeReply{Target: target, Applied: true, Added: r.Added, Modified: r.Modified, Removed: r.Removed, ConflictCount: r.Conflicts}
	details, found, err := v.Get(keyMergeDetails(x.From.Drive, x.Request))
	if found && err == nil {
		err = wire.Unmarshal(bytes.Clone(details), detailsVersion, (*mergeDetails)(&reply))
	}
	return reply, err
}
