package state

import (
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

// A merge or rollback may be too large for one entry, so it is a transaction of several:
//
//  1. BeginMerge closes the drive. Nothing else reads or changes its files from then on.
//  2. The leader plans a patch and stores it with StagePatch. The last page commits it.
//  3. Each AdvanceMerge applies a page, or discards one if the patch was not committed.
//     The last opens the drive.
//
// A new leader continues with step 3, so the drive changes completely or not at all.

// Merge is the record of a merge or rollback in progress.
type Merge struct {
	BeginMerge
	Source     layers.Point // From, with a reference
	FirstGroup uint64       // for tree.PatchOptions

	Staged, Advanced uint64 // pages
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

// MergeInto reads the merge or rollback that has closed a drive.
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

// checkNotInMerge is CheckNotMerging for the target and the source.
func checkNotInMerge(v kv.View, d meta.DriveID) error {
	merges, err := Merges(v)
	for _, m := range merges {
		if m.Drive == d || m.From.Drive == d {
			return errs.E("", errs.Unavailable, mergeInProgress, nil)
		}
	}
	return err
}

// checkNoMergeInFamily returns errs.Again while a patch may name the blocks of a layer.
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

// BeginMerge closes a drive. The leader first recalls the leases on all that may change.
type BeginMerge struct {
	Drive   meta.DriveID
	ID      uint64       // random
	From    meta.Version // a fork of the drive, its parent for an update, a snapshot of it for a rollback, or itself for an undo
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

// IsRollback reports whether From is a version of the drive itself.
func (x *BeginMerge) IsRollback() bool { return x.From.Drive == x.Drive }

func (x *BeginMerge) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := LiveDrive(tx, x.Drive)
	if err := cmp.Or(err, CheckNotMerging(tx, d.ID), checkNoWriteLog(tx, d.ID), checkNoHolder(tx, d.ID, d.Name)); err != nil {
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

// StagePatch stores the next page of a merge's patch. It is also the stored record.
type StagePatch struct {
	Drive   meta.DriveID
	ID      uint64
	Records []Pair
	Commit  bool         // it is the last page
	Receipt MergeReceipt // with Commit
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

func (x *StagePatch) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	m, ok, err := MergeInto(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	if !ok || m.ID != x.ID || m.Committed || m.Advanced > 0 {
		return nil, errs.E("", errs.Unavailable, fmt.Sprintf("merge %x was abandoned after a change of leader", x.ID), nil)
	}
	if x.Commit {
		if x, err = m.storeReceipt(tx, *x); err != nil {
			return nil, err
		}
	}
	store(tx, keyPatch(m.Drive, m.Staged), x)
	m.Staged++
	m.Committed = x.Commit
	store(tx, keyMerge(m.Drive), &m)
	return nil, nil
}

// AdvanceMerge applies or discards the next page. errs.Again: it did, and more are left.
// After a success the merge is over.
type AdvanceMerge struct {
	Drive meta.DriveID
	ID    uint64
}

// Wire codes the fields in order.
func (x *AdvanceMerge) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U64(&x.ID)
}

func (x *AdvanceMerge) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	m, ok, err := MergeInto(tx, x.Drive)
	if err != nil || !ok || m.ID != x.ID {
		return nil, err
	}
	if m.Committed {
		if err := m.applyPage(tx, st); err != nil {
			return nil, err
		}
	}
	tx.Delete(keyPatch(m.Drive, m.Advanced))
	m.Advanced++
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

func (x *Merge) applyPage(tx kv.Tx, st tree.Stamp) error {
	var page StagePatch
	d, driveErr := LoadDrive(tx, x.Drive)
	_, err := load(tx, keyPatch(x.Drive, x.Advanced), &page)
	if err := cmp.Or(driveErr, err); err != nil || len(page.Records) == 0 {
		return err
	}
	if err := tellPatch(tx, &d, &page); err != nil {
		return err
	}
	if err := x.recordPatch(tx, st, &page); err != nil {
		return err
	}
	return d.Space().ApplyPatch(tx, st, page.all)
}
