package server

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func (s *Server) rollbackDrive(ctx context.Context, q *meta.SnapshotCall) (*meta.MergeReply, error) {
	return s.rollbackWithUndo(ctx, &meta.UndoCall{SnapshotCall: *q})
}

func (s *Server) rollbackWithUndo(ctx context.Context, q *meta.UndoCall) (*meta.MergeReply, error) {
	if err := meta.CheckSnapshotName(q.Undo); err != nil && q.Undo != "" {
		return nil, err
	}
	if _, _, err := s.findSnapshot(ctx, &q.SnapshotCall); err != nil {
		return nil, err
	}
	h, err := s.host(q.Group)
	if err != nil {
		return nil, err
	}
	if err := h.awaitRecovery(q.Drive); err != nil {
		return nil, err
	}
	return s.runMerge(ctx, h, state.BeginMerge{Drive: q.Drive, From: meta.Version{Drive: q.Drive, Snapshot: q.Name}, Request: q.Request}, "", q.Force, q.Undo)
}

func (s *Server) merge(ctx context.Context, q *meta.MergeCall) (*meta.MergeReply, error) {
	if q.Prefer != "" && q.Prefer != meta.MergeOurs && q.Prefer != meta.MergeTheirs {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%.20q is not a side of a merge", q.Prefer), nil).WithHint(`use "ours" or "theirs"`)
	}
	var parent state.DriveState
	err := s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		_, parent, err = state.ForkMerge(v, q.Drive)
		return err
	})
	if err != nil {
		return nil, err
	}
	fork := meta.Version{Drive: q.Drive}
	if !q.DryRun {
		h, err := s.host(q.Group)
		if err != nil {
			return nil, err
		}
		return s.runMerge(ctx, h, state.BeginMerge{Drive: parent.ID, From: fork, Request: q.Request}, q.Prefer, q.Force, "")
	}
	var reply meta.MergeReply
	err = s.readFlushed(ctx, q.Group, []meta.Version{fork, {Drive: parent.ID}}, func(v kv.View) (err error) {
		reply, err = state.PreviewMerge(v, q.Drive, q.Prefer)
		return err
	})
	return &reply, err
}

// runMerge takes a merge through the steps that package state describes. If the caller goes
// away before the commit, the drive stays as it was. The files' users are looked for while the drive
// is closed, so a program that comes later reads nothing from before the merge.
func (s *Server) runMerge(ctx context.Context, h *host, begin state.BeginMerge, prefer meta.MergeSide, force bool, undo string) (*meta.MergeReply, error) {
	begin.ID = rand.Uint64() | 1
	h.merging.Store(begin.ID, true)
	defer h.merging.Delete(begin.ID)
	var reply meta.MergeReply
	var unchecked []string
	check := func(files []meta.ReplacedFile) (err error) {
		if !force {
			unchecked, err = h.checkUnused(ctx, begin.Drive, files)
		}
		return err
	}
	_, err := h.submitAfter(s.ctx, undoSnapshot(begin, undo), &begin)
	if err == nil {
		err = h.view(func(v kv.View) error {
			m, _, err := state.MergeInto(v, begin.Drive)
			if err != nil || m.ID != begin.ID {
				return cmp.Or(err, h.leadingError())
			}
			reply, err = m.StageIf(v, prefer, h.clock.Now().UnixNano(), check, func(page *state.StagePatch) error {
				if ctx.Err() != nil {
					return contextError("drive.merge", ctx)
				}
				if err := checkUndo(v, begin, undo); err != nil {
					return err
				}
				_, err := h.submit(s.ctx, page)
				return err
			})
			return err
		})
	}
	reply.Unchecked = unchecked
	finishErr := s.finishMerge(h, begin, reply.Applied)
	if reply.Applied && (errs.Is(finishErr, errs.NotLeader) || errs.Is(finishErr, errs.Unavailable)) {
		return &reply, nil // it is committed, and will be finished before anything reads the drive
	}
	return &reply, cmp.Or(err, finishErr)
}

// finishMerge applies or discards the staged patch, and so opens the drive.
func (s *Server) finishMerge(h *host, m state.BeginMerge, committed bool) error {
	for {
		_, err := h.submit(s.ctx, &state.AdvanceMerge{Drive: m.Drive, ID: m.ID})
		if err == nil && committed {
			return s.reopenSubtrees(h, m.Drive)
		}
		if !errs.Is(err, errs.Again) {
			return err
		}
	}
}

// reopenSubtrees ends the sessions whose directory has come back with a new inode. Their mounts
// then open new ones at the same path.
func (s *Server) reopenSubtrees(h *host, drive meta.DriveID) error {
	var ids []meta.SessionID
	err := h.view(func(v kv.View) (err error) {
		ids, err = state.SessionsWithReplacedRoot(v, drive)
		return err
	})
	for i := 0; i < len(ids) && err == nil; i++ {
		_, err = h.submit(s.ctx, &state.CloseSession{Session: ids[i]})
	}
	return err
}

// finishAbandonedMerges finishes those that an earlier leader began, or that runMerge has left.
func (s *Server) finishAbandonedMerges(h *host) error {
	merges, err := h.merges()
	for _, m := range merges {
		if _, running := h.merging.Load(m.ID); !running {
			err = cmp.Or(err, s.finishMerge(h, m.BeginMerge, m.Committed))
		}
	}
	return err
}

func (h *host) merges() (list []state.Merge, err error) {
	err = h.view(func(v kv.View) error {
		list, err = state.Merges(v)
		return err
	})
	return list, err
}
