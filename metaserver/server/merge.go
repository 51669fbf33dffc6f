package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// mergeService answers the calls for merges, updates and rollbacks. It checks a call, and hands it to the merger of the drive's group.
type mergeService struct {
	replicas  *replicaSet
	snapshots *snapshotService
}

func (s *mergeService) rollbackDrive(ctx context.Context, q *meta.SnapshotCall) (*meta.MergeReply, error) {
	return s.rollbackWithUndo(ctx, &meta.UndoCall{SnapshotCall: *q})
}

// rollbackWithUndo rolls a drive back to a snapshot. If q.Undo is set, it first takes a snapshot of that name,
// with no change in between, so that the rollback can be taken back.
func (s *mergeService) rollbackWithUndo(ctx context.Context, q *meta.UndoCall) (*meta.MergeReply, error) {
	if err := meta.CheckSnapshotName(q.Undo); err != nil && q.Undo != "" {
		return nil, err
	}
	if err := errors.Join(checkAuthor(q.Author), meta.CheckActor(q.Actor)); err != nil {
		return nil, err
	}
	if _, _, err := s.snapshots.find(ctx, &q.SnapshotCall); err != nil {
		return nil, err
	}
	h, err := s.replicas.host(q.Group)
	if err != nil {
		return nil, err
	}
	if err := h.awaitRecovery(q.Drive); err != nil {
		return nil, err
	}
	o := tree.MergeOptions{Author: h.authorWith(q.Author, q.Actor), Via: "rollback/" + q.Name}
	return h.merger.run(ctx, state.BeginMerge{Drive: q.Drive, From: meta.Version{Drive: q.Drive, Snapshot: q.Name}, Request: q.Request}, o, q.Force, q.Undo)
}

func checkSideAndAuthor(side meta.MergeSide, author, actor string) error {
	if side != "" && side != meta.MergeOurs && side != meta.MergeTheirs {
		return errs.E("", errs.Invalid, fmt.Sprintf("%.20q is not a side of a merge", side), nil).WithHint(`use "ours" or "theirs"`)
	}
	return errors.Join(checkAuthor(author), meta.CheckActor(actor))
}

// merge merges the fork q.Drive into its parent, or with the option Update the parent into the fork.
func (s *mergeService) merge(ctx context.Context, q *meta.MergeCall) (*meta.MergeReply, error) {
	if err := checkSideAndAuthor(q.Prefer, q.Author, q.Actor); err != nil {
		return nil, err
	}
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	o := tree.MergeOptions{Prefer: q.Prefer, Contents: tree.NewMergeContents(&blockReader{ctx: ctx, host: h})}
	if q.Options != nil {
		o.MergeOptions = *q.Options
	}
	if err := o.Normalize(); err != nil {
		return nil, err
	}
	if o.NeedsV4() && h.clusterVersion() < meta.GateMergeOptions {
		return nil, errOldCluster("this option of a merge needs", meta.GateMergeOptions)
	}
	if o.StrategyOption != "" && h.clusterVersion() < meta.GateStrategyOption {
		return nil, errOldCluster("a strategy option needs", meta.GateStrategyOption)
	}
	if o.FastForward && h.clusterVersion() < meta.GateFastForward {
		return nil, errOldCluster("a fast-forward needs", meta.GateFastForward)
	}
	var source, target state.DriveState
	err = h.view(func(v kv.View) (err error) {
		if _, target, err = state.ForkMerge(v, q.Drive); err == nil {
			source, err = state.LoadDrive(v, q.Drive)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	o.Author, o.Via = h.authorWith(q.Author, q.Actor), "merge/"+source.Name
	if o.Update {
		source, target, o.Via = target, source, "update/"+target.Name
	}
	if err := h.view(func(v kv.View) error { return state.CheckMirrorMerge(v, &target, source.ID) }); err != nil {
		return nil, err
	}
	o.Fork, o.Target = source.Name, target.Name
	from := meta.Version{Drive: source.ID}
	if !q.DryRun {
		return warnOfGitPrograms(h.merger.runReserved(ctx, state.BeginMerge{Drive: target.ID, From: from, Request: q.Request}, o, q.Force))
	}
	reply, err := read(h.merger.progress.counting(ctx, q.Drive, s.replicas.flushed(ctx, q.Group, from, meta.Version{Drive: target.ID})), func(v kv.View) (meta.MergeReply, error) {
		return state.PreviewMergeWith(v, q.Drive, o)
	})
	return warnOfGitPrograms(&reply, err)
}

// warnOfGitPrograms adds to the warning of a reply, which the clients of earlier releases show too.
func warnOfGitPrograms(r *meta.MergeReply, err error) (*meta.MergeReply, error) {
	if err == nil {
		warnings := []string{
			r.Warning, meta.DescribeGitPrograms(r.GitPrograms, "the merge includes changes that"),
			meta.DescribeGitPrograms(r.LeftOutGitPrograms, "the merge leaves out changes that"),
		}
		r.Warning = strings.Join(slices.DeleteFunc(warnings, func(w string) bool { return w == "" }), "; ")
	}
	return r, err
}

// checkRollback returns errs.Busy if a rollback would replace files that are in use, except by the tokens in q.Except.
// It plans the rollback without closing the drive, and stops the plan as soon as the replaced files are known.
func (s *mergeService) checkRollback(ctx context.Context, q *meta.CheckRollbackCall) (*meta.Empty, error) {
	h, err := s.replicas.host(q.Group)
	if err != nil {
		return nil, err
	}
	replaced, planned := map[meta.Ino]meta.ReplacedFile{}, errors.New("planned")
	collect := func(files []meta.ReplacedFile) error {
		for _, f := range files {
			replaced[f.Ino] = f
		}
		return planned
	}
	err = s.replicas.flushed(ctx, q.Group, meta.Version{Drive: q.Drive})(func(v kv.View) error {
		_, snapshot, err := state.FindSnapshot(v, q.Drive, q.Name)
		if err != nil {
			return err
		}
		m := state.Merge{BeginMerge: state.BeginMerge{Drive: q.Drive, From: meta.Version{Drive: q.Drive, Snapshot: q.Name}}, Source: snapshot.At}
		_, err = m.StageIf(v, tree.MergeOptions{}, 0, collect, func(*state.StagePatch) error { return planned })
		return err
	})
	if !errors.Is(err, planned) {
		return &meta.Empty{}, err
	}
	users, err := h.findUsers(ctx, core.FindUsers{Drive: q.Drive, Files: slices.Sorted(maps.Keys(replaced))})
	users = slices.DeleteFunc(users, func(u core.FileUser) bool { return q.Except.Match(&u.Token) })
	if uses, _ := describeUses(users, replaced); len(uses) > 0 {
		return nil, errInUse(uses)
	}
	return &meta.Empty{}, err
}

func (s *mergeService) checkUnused(ctx context.Context, q *meta.CheckUnusedCall) (*meta.CheckUnusedReply, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	if rpc.HoldsKey(ctx) {
		unchecked, err := h.merger.checkUnused(ctx, q.Drive, q.Files)
		return &meta.CheckUnusedReply{Unchecked: unchecked}, err
	}
	if err := s.replicas.confirmed(ctx, q.Group)(func(v kv.View) error { return checkWriter(v, h.guard, q) }); err != nil {
		return nil, err
	}
	if _, err = h.merger.checkUnused(ctx, q.Drive, q.Files); errs.Is(err, errs.Busy) {
		err = errs.E("", errs.Busy, "the file is in use", nil) // the holder may belong to another tenant of the drive
	}
	return &meta.CheckUnusedReply{}, err
}

// checkWriter admits a call without the cluster key, if its token may replace the file.
func checkWriter(v kv.View, g *guard, q *meta.CheckUnusedCall) error {
	if _, _, err := capability.Parse(q.Token); err != nil || len(q.Files) != 1 {
		return errs.E("", errs.Refused, "this needs the cluster's key, or a token and exactly one file", nil)
	}
	k, err := g.checkCaller(v, q.Drive, q.Token, meta.ReadWrite)
	if err != nil || k.Path == "/" {
		return err
	}
	d, err := state.LoadDrive(v, q.Drive)
	if err != nil {
		return err
	}
	name, _, err := d.Space().PathWithin(v, k.Path, q.Files[0].Ino)
	if errs.Is(err, errs.Stale) || err == nil && name == "" { // one answer for both, so that the token cannot probe for inodes
		return errs.E("", errs.Refused, "the file is not in the token's subtree", nil)
	}
	return err
}
