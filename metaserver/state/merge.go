package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A merge may be too large for one Raft entry, so it is a transaction of several. Updates, rollbacks,
// undos and restores are merges too, and take the same steps:
//
//  1. BeginMerge closes the target drive. From then on, nothing else reads or changes its files.
//  2. The leader plans a patch, outside the log (mergeplan.go), and stores it page by page with
//     StagePatch. The last page commits the merge. From meta.ClusterV5, StagePatch writes the records
//     of new files at once, since nothing leads to them yet (tree/newfiles.go).
//  3. Each AdvanceMerge applies about a page of records, or discards a page if the merge was not committed.
//     The last AdvanceMerge opens the drive.
//
// A new leader always continues with step 3, so the drive changes completely or not at all.
// For example, a patch has three pages. If the leader fails after staging two, its successor discards
// them, and the drive is unchanged. If it fails after staging the third, its successor applies all three.

// Merge is the record of a merge or rollback in progress.
type Merge struct {
	BeginMerge
	Source     layers.Point // the pin of From, on which the merge holds a reference
	FirstGroup uint64       // the inode numbers that are set aside for new files; see tree.PatchOptions

	Staged, Advanced uint64 // how many pages were stored, and how many of them were applied or discarded
	Committed        bool
}

// Wire codes the fields in order.
func (x *Merge) Wire(c *wire.Coder) {
	x.BeginMerge.Wire(c)
	x.Source.Wire(c)
	c.U64(&x.FirstGroup)
	c.U64(&x.Staged)
	c.U64(&x.Advanced)
	c.Bool(&x.Committed)
}

func keyMerge(d meta.DriveID) []byte { return key64(spaceMerge, uint64(d)) }

func keyPatch(d meta.DriveID, page uint64) []byte {
	return binary.BigEndian.AppendUint64(key64(spacePatch, uint64(d)), page)
}

// Merges lists the group's merges and rollbacks in progress.
func Merges(v kv.View) (list []Merge, err error) {
	err = scanRecords(v, prefix(spaceMerge), func(m *Merge) bool {
		list = append(list, *m)
		return true
	})
	return list, err
}

// MergeInto returns the merge or rollback that has closed the drive d. ok is false if the drive is open.
func MergeInto(v kv.View, d meta.DriveID) (m Merge, ok bool, err error) {
	ok, err = load(v, keyMerge(d), &m)
	return m, ok, err
}

const mergeInProgress = "a merge or rollback is in progress"

// CheckNotMerging returns errs.Unavailable, which clients retry, while a drive is closed.
func CheckNotMerging(v kv.View, d meta.DriveID) error {
	_, ok, err := v.Get(keyMerge(d))
	if ok {
		return errs.E("", errs.Unavailable, mergeInProgress, nil)
	}
	return err
}

// checkNotInMerge is CheckNotMerging, but also fails while d is the source of a merge.
func checkNotInMerge(v kv.View, d meta.DriveID) error {
	merges, err := Merges(v)
	for _, m := range merges {
		if m.Drive == d || m.From.Drive == d {
			return errs.E("", errs.Unavailable, mergeInProgress, nil)
		}
	}
	return err
}

// checkNoMergeInFamily returns errs.Again while a merge is in progress in the family of a layer.
// A staged patch names blocks without holding a reference, so their data must not move until it is applied.
func checkNoMergeInFamily(v kv.View, id meta.LayerID) error {
	merges, err := Merges(v)
	for _, m := range merges {
		own, ownErr := familyOf(v, id)
		other, otherErr := familyOf(v, m.Source.Layer)
		if err := cmp.Or(ownErr, otherErr); err != nil || own == other {
			return cmp.Or[error](err, errs.E("", errs.Again, mergeInProgress, nil))
		}
	}
	return err
}

// BeginMerge closes a drive, and pins the source. Before proposing it, the leader recalls the leases on all that the merge may change.
type BeginMerge struct {
	Drive   meta.DriveID
	ID      uint64       // random; tells the entries of this attempt from those of an abandoned one
	From    meta.Version // the source: a fork of Drive, its parent for an update, its snapshot for a rollback, or Drive for an undo
	Request uint64       // the same for each attempt of a call; see MergeReceipt
}

// Wire codes the fields in order.
func (x *BeginMerge) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U64(&x.ID)
	wireVersion(c, &x.From)
	c.U64(&x.Request)
}

func (x *BeginMerge) barriers() (flush, recall meta.DriveID) { return unflushed(x.From), x.Drive }

// IsRollback reports whether From is a version of the target itself. That is also true for an undo and a restore.
func (x *BeginMerge) IsRollback() bool { return x.From.Drive == x.Drive }

func (x *BeginMerge) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := LiveDrive(tx, x.Drive)
	if err := cmp.Or(err, CheckNotMerging(tx, d.ID), checkNoWriteLog(tx, d.ID), checkNoHolder(tx, d.ID, d.Name)); err != nil {
		return nil, err
	}
	if err := CheckMirrorMerge(tx, &d, x.From.Drive); err != nil {
		return nil, err
	}
	m := Merge{BeginMerge: *x}
	m.FirstGroup, err = d.Space().AllocGroups(tx, tree.PatchGroups)
	if err == nil {
		m.Source, err = retain(tx, x.From)
	}
	if err == nil {
		store(tx, keyMerge(d.ID), &m)
	}
	return nil, err
}

// StagePatch stores the next page of a merge's patch. The same type is the stored record of that page.
type StagePatch struct {
	Drive   meta.DriveID
	ID      uint64
	Records []Pair
	Commit  bool         // this is the last page
	Receipt MergeReceipt // set only with Commit
}

// Wire codes the fields in order.
func (x *StagePatch) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U64(&x.ID)
	wirePairs(c, &x.Records)
	c.Bool(&x.Commit)
	x.Receipt.Wire(c)
}

func (x *StagePatch) all(yield func(key, val []byte) bool) {
	for _, p := range x.Records {
		if !yield(p.Key, p.Value) {
			return
		}
	}
}

func (x *StagePatch) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	m, ok, err := MergeInto(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	if !ok || m.ID != x.ID || m.Committed || m.Advanced > 0 {
		return nil, errs.E("", errs.Unavailable, fmt.Sprintf("merge %x was abandoned after a change of leader", x.ID), nil)
	}
	if st.Version >= meta.GateEarlyMergeWrites {
		x, err = m.writeNewFiles(tx, st, *x)
	}
	if x.Commit && err == nil {
		if x, err = m.storeReceipt(tx, *x); err != nil {
			return nil, err
		}
	}
	store(tx, keyPatch(m.Drive, m.Staged), x) // also after an error, so that what was written is discarded
	m.Staged++
	m.Committed = x.Commit && err == nil
	store(tx, keyMerge(m.Drive), &m)
	return nil, err
}

// keyPatchNewFiles is the key of the first record in a stored page whose new files were written. That record has their ranges.
func keyPatchNewFiles() []byte { return prefix(spacePatch) }

// writeNewFiles writes the records of new files, and returns the page with their ranges in their place.
func (x *Merge) writeNewFiles(tx kv.Tx, st tree.Stamp, page StagePatch) (*StagePatch, error) {
	d, err := LoadDrive(tx, x.Drive)
	if err == nil {
		_, err = x.beginRecording(tx, st) // no checkpoint may have the new files before the merge
	}
	if err != nil {
		return &page, err
	}
	files, err := d.Space().NewFiles(tx, st, x.FirstGroup)
	if err != nil {
		return &page, err
	}
	rest := []Pair{{Key: keyPatchNewFiles()}}
	for _, r := range page.Records {
		if !files.Take(r.Key, r.Value) {
			rest = append(rest, r)
		}
	}
	if rest[0].Value = files.Ranges(); rest[0].Value == nil {
		return &page, nil
	}
	page.Records = rest
	return &page, files.Write()
}

// takeNewFiles removes the record that writeNewFiles has added to a page. It returns the ranges, or nil.
func (x *StagePatch) takeNewFiles() (ranges []byte) {
	if len(x.Records) > 0 && bytes.Equal(x.Records[0].Key, keyPatchNewFiles()) {
		ranges, x.Records = x.Records[0].Value, x.Records[1:]
	}
	return ranges
}

// AdvanceMerge applies or discards the next pages of a patch. The error errs.Again means that it
// has done so, and that more pages are left. After a success the merge is over, and the drive is open.
type AdvanceMerge struct {
	Drive meta.DriveID
	ID    uint64
}

// Wire codes the fields in order.
func (x *AdvanceMerge) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U64(&x.ID)
}

func (x *AdvanceMerge) apply(machine *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	m, ok, err := MergeInto(tx, x.Drive)
	if err != nil || !ok || m.ID != x.ID {
		return nil, err
	}
	for left := patchPageBytes / 2; ; {
		size, err := m.advance(machine, tx, st)
		if err != nil {
			if st.Version >= meta.GateEarlyMergeWrites { // the earlier pages of this entry stay applied
				store(tx, keyMerge(m.Drive), &m)
			}
			return nil, err
		}
		if left -= size; left <= 0 || m.Advanced >= m.Staged || st.Version < meta.GateEarlyMergeWrites {
			break
		}
	}
	if m.Advanced < m.Staged {
		store(tx, keyMerge(m.Drive), &m)
		return nil, errs.E("", errs.Again, mergeInProgress, nil)
	}
	tx.Delete(keyMerge(m.Drive))
	if m.Committed && !m.IsRollback() {
		return nil, m.keepSource(tx, st.Version)
	}
	return nil, layers.Release(tx, m.Source)
}

// pageOverhead is the work for a page without records, in bytes of records.
const pageOverhead = 1 << 10

// patchWork is the work of applying a record, in bytes. The history's records list a change in
// about 30 bytes, but each change costs as much as another record of four times that size.
func patchWork(key, val []byte) int {
	if bytes.Equal(key, keyPatchHistory()) {
		return 4 * len(val)
	}
	return len(key) + len(val)
}

// advance applies or discards one page, and returns a measure of the work in bytes of records.
func (x *Merge) advance(m *Machine, tx kv.Tx, st tree.Stamp) (size int, _ error) {
	var page StagePatch
	d, driveErr := LoadDrive(tx, x.Drive)
	_, err := load(tx, keyPatch(x.Drive, x.Advanced), &page)
	if err := cmp.Or(driveErr, err); err != nil {
		return 0, err
	}
	size = pageOverhead + len(page.Records)*patchPageBytes/patchPageChanges
	for k, val := range page.all {
		size += patchWork(k, val)
	}
	if x.Committed {
		endsFastForward := st.Version >= meta.GateFastForward && page.takeFastForward()
		if err = x.applyPage(m, tx, st, &d, &page); err == nil && endsFastForward {
			err = x.keepTarget(tx, st, &d)
		}
	} else if ranges := page.takeNewFiles(); ranges != nil {
		size, err = patchPageBytes, d.Space().DiscardNewFiles(tx, st, ranges)
	}
	if err == nil {
		tx.Delete(keyPatch(x.Drive, x.Advanced))
		x.Advanced++
	}
	return size, err
}

// applyPage first takes out the page's records for the change feed and for the history. The remaining records are the drive's own.
func (x *Merge) applyPage(m *Machine, tx kv.Tx, st tree.Stamp, d *DriveState, page *StagePatch) error {
	if len(page.Records) == 0 {
		return nil
	}
	if err := m.tellPatch(tx, d, page); err != nil {
		return err
	}
	page.takeNewFiles()
	if err := x.recordPatch(tx, st, page); err != nil {
		return err
	}
	return d.Space().ApplyPatch(tx, st, page.all)
}
