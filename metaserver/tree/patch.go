package tree

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// A patch is the list of records that carries out a MergePlan. The leader makes it, and each
// replica applies it in pages with ApplyPatch. The records overwrite what is there, so between the
// plan and the last page nothing else may change the drive's named files, or move the family's data.

// PatchGroups is the number of locality groups that a patch may need for new inodes.
const PatchGroups = meta.MaxChangedPaths>>meta.SlotBits + 1

// unusedGroup numbers the new inodes of a plan that is never applied. No drive reaches that group, so they collide with no real inode.
const unusedGroup = 1 << (62 - meta.SlotBits)

// PatchOptions configures MergePlan.Patch.
type PatchOptions struct {
	FirstGroup uint64 // the first of PatchGroups groups that AllocGroups has set aside; 0 for a patch that is never applied
	Now        int64  // the time of the merge
	Quota      Room   // of the whole drive
}

// Patch calls emit for each record to write. An empty value deletes the key. With a nil emit, Patch only checks the quotas.
//
// A file keeps its inode if ours still has it. Any other file gets a new number, even if it once
// was ours, because mounts rely on an unlinked inode never coming back. A file that loses its
// last name becomes an orphan, as after an unlink.
func (p *MergePlan) Patch(o PatchOptions, emit func(key, val []byte) error) error {
	return p.CheckedPatch(o, nil, emit)
}

// CheckedPatch is Patch. check, unless it is nil, gets the files that lose a name or get other
// content, and can refuse the patch. All checks precede the first record.
func (p *MergePlan) CheckedPatch(o PatchOptions, check func([]meta.ReplacedFile) error, emit func(key, val []byte) error) error {
	ours := p.family.open(p.merge.Ours)
	var sums counters
	if _, err := get(ours.v, ours.counterKey(), &sums); err != nil {
		return err
	}
	patch, err := p.plan.Patch(meta.Ino(cmp.Or(o.FirstGroup, unusedGroup)<<meta.SlotBits), o.Now)
	if r := p.merge.Revert; err == nil && r != nil && r.Root != "" {
		err = newPatchNames(ours, patch).checkWithin(r.Root)
	}
	if err == nil {
		err = checkPatchQuota(patch, sums, o.Quota, p.Summary.Target)
	}
	w := &patchWriter{family: p.family, ours: ours, nextContent: sums.NextContent, emit: emit}
	if err == nil && sums.DirQuotas > 0 {
		w.quotas = newQuotaPatch(ours, patch.Inodes)
		if !p.merge.isRollback() {
			err = w.quotas.check(patch.Inodes, p.Summary.Target)
		}
	}
	if err == nil && check != nil {
		err = check(patch.ReplacedFiles())
	}
	if err == nil && p.OnChanges != nil {
		var changes []NameChange
		if changes, err = newPatchNames(ours, patch).changes(); err == nil {
			err = p.OnChanges(changes)
		}
	}
	if err != nil || emit == nil {
		return err
	}
	if p.plan.Mark != nil {
		w.writeMergeMarks(p.plan.Mark)
	}
	return w.write(patch)
}

// checkPatchQuota refuses a patch that makes a drive grow beyond its quota. Removed files count as
// freed at once. A drive that already exceeds its quota may stay as large as it is.
func checkPatchQuota(patch *planner.Patch, before counters, quota Room, drive string) error {
	after := Room{before.Bytes, before.Files}
	for _, n := range patch.Inodes {
		if n.Old != nil {
			after = Room{after.Bytes - n.Old.Bytes, after.Files - 1}
		}
		if len(n.Links) > 0 {
			after = Room{after.Bytes + n.Result().Bytes, after.Files + 1}
		}
	}
	exceeds := func(unit string, need, limit uint64) error {
		return errs.E("", errs.Quota, fmt.Sprintf("the result has %d %s, which exceeds the quota of drive %q (%d %[2]s)", need, unit, drive, limit), nil).
			WithHint(fmt.Sprintf("raise it with `agentdrive drive set %s`", drive))
	}
	switch {
	case after.Bytes > max(before.Bytes, quota.Bytes):
		return exceeds("bytes", after.Bytes, quota.Bytes)
	case after.Files > max(before.Files, quota.Files):
		return exceeds("files", after.Files, quota.Files)
	}
	return nil
}

// ApplyPatch writes the next records of a patch. It also does the bookkeeping that the leader could
// not do in advance: the drive's counters, the directory quotas, and the Raft index of each orphan.
func (s Space) ApplyPatch(tx kv.Tx, st Stamp, records iter.Seq2[[]byte, []byte]) error {
	u := s.newUnit(tx, st)
	if err := u.loadCounters(); err != nil {
		return err
	}
	if u.layered == nil || st.Version < meta.GateDeferredIndex {
		return u.applyPatch(records)
	}
	u.layered.Defer() // fills the index with fewer and larger pages
	err := u.applyPatch(records)
	flushErr := u.layered.Flush(tx) // also after an error, because what has been written stays
	return cmp.Or(err, flushErr)
}

func (u *unit) applyPatch(records iter.Seq2[[]byte, []byte]) error {
	for k, val := range records {
		if bytes.HasPrefix(k, u.quotaKeys()) {
			if err := u.patchQuota(k, val); err != nil {
				return err
			}
			continue
		}
		erased, err := u.isErasedMark(u.store, k)
		switch {
		case erased:
			continue
		case len(val) == 0:
			val = nil
		case k[0] == prefixInode:
			err = u.countPatchedInode(k, val)
		case k[0] == prefixOrphan:
			var o orphan
			err = decode(k, val, &o)
			o.Since = u.st.Index
			val = encode(&o)
			u.markUnresolved(o.Since, meta.Ino(keyInt(k, 1)))
		}
		if err != nil {
			return err
		}
		u.set(k, val)
	}
	return u.commit()
}

// countPatchedInode updates the counters for the inode record val, which replaces the record under k.
func (u *unit) countPatchedInode(k, val []byte) error {
	var old, n inode
	existed, err := get(u.tx, k, &old)
	if !existed {
		u.count.Files++
	}
	err = cmp.Or(err, decode(k, val, &n))
	u.countInode(&n, 0, n.Bytes-old.Bytes)
	return err
}
