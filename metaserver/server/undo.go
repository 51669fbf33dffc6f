package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// undoSnapshot returns the snapshot to take in the log entry before a merge begins, or nil.
func undoSnapshot(begin state.BeginMerge, name string) state.Internal {
	if name == "" {
		return nil
	}
	return &state.CreateSnapshot{Drive: begin.Drive, Name: name, Request: begin.ID}
}

// checkUndo refuses a merge whose undoSnapshot has failed.
func checkUndo(v kv.View, begin state.BeginMerge, name string) error {
	if name == "" {
		return nil
	}
	_, undo, err := state.FindSnapshot(v, begin.Drive, name)
	if errs.Is(err, errs.NotExist) {
		why := fmt.Sprintf("cannot take the snapshot %q: the drive has %d, or the metadata servers are full", name, meta.MaxSnapshots)
		return errs.E("", errs.NoSpace, why, nil).WithHint("delete some snapshots")
	} else if err == nil && undo.Request != begin.ID {
		return errs.E("", errs.Exist, fmt.Sprintf("the drive already has a snapshot %q", name), nil)
	}
	return err
}

// checkRollback plans a rollback without closing the drive.
func (s *Server) checkRollback(ctx context.Context, q *meta.CheckRollbackCall) (*meta.Empty, error) {
	h, err := s.host(q.Group)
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
	err = s.readFlushed(ctx, q.Group, []meta.Version{{Drive: q.Drive}}, func(v kv.View) error {
		_, snapshot, err := state.FindSnapshot(v, q.Drive, q.Name)
		if err != nil {
			return err
		}
		m := state.Merge{BeginMerge: state.BeginMerge{Drive: q.Drive, From: meta.Version{Drive: q.Drive, Snapshot: q.Name}}, Source: snapshot.At}
		_, err = m.StageIf(v, "", 0, collect, func(*state.StagePatch) error { return planned })
		return err
	})
	if !errors.Is(err, planned) {
		return &meta.Empty{}, err
	}
	users, err := h.findUsers(ctx, q.Drive, slices.Sorted(maps.Keys(replaced)))
	users = slices.DeleteFunc(users, func(u core.FileUser) bool { return q.Except.Match(&u.Token) })
	if uses, _ := describeUses(users, replaced); len(uses) > 0 {
		return nil, errInUse(uses)
	}
	return &meta.Empty{}, err
}
