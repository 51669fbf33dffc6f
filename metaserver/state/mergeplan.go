package state

import (
	"cmp"
	"strings"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// The leader plans merges in this file, outside the Raft log. Planning may take long and read blocks,
// which applying an entry must not do. The replicas see only the resulting pages.

func wholeFiles(prefer meta.MergeSide) tree.MergeOptions {
	return tree.MergeOptions{MergeOptions: meta.MergeOptions{WholeFiles: true}, Prefer: prefer}
}

// Limits of a page of a patch, which may be exceeded by one record. Each commit of the group may have to wait for one page.
const (
	patchPageBytes   = 128 << 10
	patchPageRecords = 1024
	// patchPageChanges limits the records that do not belong to new files. For each of them a replica reads
	// the old value, from compressed tables if the tree is large, and saves that value for the snapshots.
	patchPageChanges = 256
)

// Stage is StageIf for a merge of whole files, without a check.
func (x *Merge) Stage(v kv.View, prefer meta.MergeSide, now int64, submit func(*StagePatch) error) (meta.MergeReply, error) {
	return x.StageIf(v, wholeFiles(prefer), now, nil, submit)
}

// StageIf plans the merge from a view in which it has begun, and passes the pages of its patch to
// submit. The last page has Commit set. check is as in tree.MergePlan.CheckedPatch.
//
// StageIf submits nothing if unresolved conflicts stop the merge, or if the same request was committed
// before; the reply tells which. A rollback ignores quotas, so that going back is always possible.
func (x *Merge) StageIf(
	v kv.View, o tree.MergeOptions, now int64, check func([]meta.ReplacedFile) error, submit func(*StagePatch) error,
) (meta.MergeReply, error) {
	plan, quota, reply, err := x.plan(v, &o)
	if plan == nil {
		return reply, err
	}
	unused, err := x.unusedKeys(v)
	if err != nil {
		return reply, err
	}
	page, size, changes := &StagePatch{Drive: x.Drive, ID: x.ID}, 0, 0
	emit := func(key, val []byte) error {
		page.Records = append(page.Records, Pair{key, val})
		size += patchWork(key, val)
		if !unused.Has(key) {
			changes++
		}
		if size < patchPageBytes && len(page.Records) < patchPageRecords && changes < patchPageChanges {
			return nil
		}
		full := page
		page, size, changes = &StagePatch{Drive: x.Drive, ID: x.ID}, 0, 0
		return submit(full)
	}
	if plan.OnChanges, err = emitChanges(v, x.Drive, &o, &plan.Summary, emit); err == nil {
		err = plan.CheckedPatch(tree.PatchOptions{FirstGroup: x.FirstGroup, Now: now, Quota: quota}, check, emit)
	}
	if err == nil {
		err = x.addDetails(v, page, plan.Summary)
	}
	if o.FastForward {
		page.Records = append(page.Records, Pair{Key: keyPatchFastForward()})
	}
	if err == nil {
		page.Commit, page.Receipt = true, x.receipt(plan.Summary)
		err = submit(page)
	}
	plan.Summary.Applied = err == nil
	return plan.Summary, err
}

func (x *Merge) unusedKeys(v kv.View) (tree.UnusedKeys, error) {
	d, err := LoadDrive(v, x.Drive)
	if err != nil {
		return tree.UnusedKeys{}, err
	}
	return d.Space().UnusedKeys(v, x.FirstGroup)
}

// plan decides the merge. It returns no plan but a reply if there is nothing to stage.
func (x *Merge) plan(v kv.View, o *tree.MergeOptions) (_ *tree.MergePlan, quota tree.Room, reply meta.MergeReply, _ error) {
	d, err := LoadDrive(v, x.Drive)
	merge, quota := tree.Merge{Base: d.Space(), Ours: d.Space()}, tree.Unlimited
	if err == nil && !x.IsRollback() {
		fork := x.From.Drive
		if o.Update {
			fork = x.Drive
		}
		merge, d, err = directedMerge(v, fork, o.Update)
		quota = d.available(Reserved{})
	}
	if err != nil {
		return nil, quota, reply, err
	}
	if reply, err := x.earlierReply(v, d.Name); err != nil || reply.Applied {
		return nil, quota, reply, err
	}
	merge.Theirs = spaceAt(x.Source)
	if merge.Options, err = withPushes(v, x.Drive, *o); err != nil {
		return nil, quota, reply, err
	}
	var reversal history.Reversal
	if o.Revert != nil {
		reversal, err = revertOf(v, o.Revert)
		merge.Revert, quota = reversal.Revert, d.available(Reserved{})
	} else if !x.IsRollback() {
		reversal.Warning, err = warnOfMerge(v, x.Drive, o, merge)
	}
	if err != nil {
		return nil, quota, reply, err
	}
	plan, err := merge.Plan(v)
	if err == nil && len(plan.GitLocks)+len(plan.RemovedGitLocks) > 0 && o.CheckGitLocks != nil {
		err = o.CheckGitLocks(plan.GitLocks, plan.RemovedGitLocks)
	}
	if err != nil {
		return nil, quota, reply, err
	}
	plan.Summary.Target, plan.Summary.Moment, plan.Summary.Warning, plan.Summary.Redone = d.Name, reversal.Moment, reversal.Warning, reversal.Redone
	if plan.Summary.Stopped(o.Prefer) {
		return nil, quota, plan.Summary, nil
	}
	return plan, quota, reply, nil
}

// warnOfMerge returns the meta.MergeReply.Warning of a merge or an update.
func warnOfMerge(v kv.View, target meta.DriveID, o *tree.MergeOptions, merge tree.Merge) (string, error) {
	undone, err := warnOfUndoneMerge(v, target, o.Via, merge)
	if err != nil || !o.Update {
		return undone, err
	}
	pushed, err := warnOfUncertainPush(v, target)
	return strings.Trim(undone+"; "+pushed, "; "), err
}

// PreviewMerge returns what a merge of a fork into its parent would do now, with whole files. It changes nothing.
func PreviewMerge(v kv.View, fork meta.DriveID, prefer meta.MergeSide) (meta.MergeReply, error) {
	return PreviewMergeWith(v, fork, wholeFiles(prefer))
}

// PreviewMergeWith is PreviewMerge with options.
func PreviewMergeWith(v kv.View, fork meta.DriveID, o tree.MergeOptions) (meta.MergeReply, error) {
	merge, target, err := directedMerge(v, fork, o.Update)
	if err := cmp.Or(err, CheckNotMerging(v, merge.Ours.Drive), CheckNotMerging(v, merge.Theirs.Drive)); err != nil {
		return meta.MergeReply{}, err
	}
	if merge.Options, err = withPushes(v, target.ID, o); err != nil {
		return meta.MergeReply{}, err
	}
	plan, err := merge.Plan(v)
	if err != nil {
		return meta.MergeReply{}, err
	}
	plan.Summary.Target = target.Name
	plan.Summary.Warning, err = warnOfMerge(v, target.ID, &o, merge)
	if !plan.Summary.Stopped(o.Prefer) && err == nil { // the real merge would go on, and could still exceed a quota
		err = plan.Patch(tree.PatchOptions{Quota: target.available(Reserved{})}, nil)
	}
	return plan.Summary, err
}

// PreviewRevert returns what the undo or restore in o would do now. It changes nothing.
func PreviewRevert(v kv.View, o tree.MergeOptions) (meta.MergeReply, error) {
	drive := o.Revert.Drive
	if err := CheckNotMerging(v, drive); err != nil {
		return meta.MergeReply{}, err
	}
	m := Merge{BeginMerge: BeginMerge{Drive: drive, From: meta.Version{Drive: drive}}}
	reply, err := m.StageIf(v, o, 0, nil, func(*StagePatch) error { return nil })
	reply.Applied = false
	return reply, err
}
