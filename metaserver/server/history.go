package server

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// historyService answers the calls for the history of drives: its settings, its log, undo and restore.
type historyService struct{ replicas *replicaSet }

func (s *historyService) host(group uint32) (*host, error) {
	h, err := s.replicas.led(group)
	if err == nil && h.clusterVersion() < meta.GateHistory {
		return nil, errOldCluster("a drive's history needs", meta.GateHistory)
	}
	return h, err
}

func (s *historyService) setHistory(ctx context.Context, q *meta.SetHistoryCall) (*meta.Empty, error) {
	if _, err := s.host(q.Group); err != nil {
		return nil, err
	}
	return s.replicas.inGroup(ctx, q.Group, &state.SetHistory{Drive: q.Drive, Keep: int64(q.Keep)})
}

func (s *historyService) limitHistory(ctx context.Context, q *meta.LimitHistoryCall) (*meta.Empty, error) {
	if h, err := s.host(q.Group); err != nil {
		return nil, err
	} else if h.clusterVersion() < meta.GateHistoryLimit {
		return nil, errOldCluster("a limit of a history needs", meta.GateHistoryLimit)
	}
	return s.replicas.inGroup(ctx, q.Group, &state.LimitHistory{Drive: q.Drive, MaxBytes: q.MaxBytes})
}

// cutHistories returns a warning for each history that was recently cut early, by the drive's name. See meta.GroupReply.CutHistories.
func cutHistories(v kv.View, now int64) (map[string]string, error) {
	list, err := history.All(v)
	warnings := map[string]string{}
	for i := 0; i < len(list) && len(warnings) < maxOperations && err == nil; i++ {
		if text := list[i].Warning(now); text != "" {
			var d state.DriveState
			d, err = state.LoadDrive(v, list[i].Drive)
			warnings[d.Name] = text
		}
	}
	return warnings, err
}

// read returns a page of a drive's log. For an administrator's first page, the mounts flush, so that the log has their buffered changes.
func (s *historyService) read(ctx context.Context, q *meta.TimelineCall) (*meta.TimelineReply, error) {
	h, err := s.host(q.Group)
	if err != nil {
		return nil, err
	}
	view, withToken := s.replicas.confirmed(ctx, q.Group), q.Token != "" || !rpc.HoldsKey(ctx)
	if !withToken && q.Cursor == "" { // a token must not make others flush at will
		view = s.replicas.flushed(ctx, q.Group, meta.Version{Drive: q.Drive})
	}
	t, err := read(view, func(v kv.View) (*history.Timeline, error) {
		if withToken {
			k, err := h.guard.checkCaller(v, q.Drive, q.Token, meta.ReadOnly)
			if err != nil {
				return nil, err
			}
			q.Root, q.Account = meta.RawPath(k.Path), new(factsOf(&k)).Author()
		}
		return state.TimelineOf(v, q.Drive)
	})
	canSeal := h.clusterVersion() >= meta.GateStableEntryIDs
	if err == nil && canSeal && q.Cursor == "" && t.IsOpen() {
		_, err = h.submit(ctx, &state.SealHistory{Drive: q.Drive})
	}
	if err != nil {
		return nil, err
	}
	return read(h.view, func(v kv.View) (*meta.TimelineReply, error) {
		t, err := state.TimelineOf(v, q.Drive)
		if err != nil {
			return nil, err
		} else if canSeal {
			return t.ReadSealed(v, q)
		}
		return t.Read(v, q)
	})
}

// revert runs an undo, a restore or a redo. A conflict with a reason concerns a git repository or a database,
// and may only mean that another agent is in the middle of a command. So revert tries again for a while.
func (s *historyService) revert(ctx context.Context, q *meta.RevertCall) (*meta.MergeReply, error) {
	h, err := s.host(q.Group)
	if err != nil {
		return nil, err
	}
	o := tree.MergeOptions{
		MergeOptions: meta.MergeOptions{Ours: q.Ours, Theirs: q.Theirs, StrategyOption: q.StrategyOption, Exclude: q.Exclude, Gitignore: q.Gitignore},
		Prefer:       q.Prefer, Fork: "undo", Revert: q,
		Author: h.authorWith(q.Author, q.Actor), Via: q.Via(), Contents: tree.NewMergeContents(&blockReader{ctx: ctx, host: h}),
	}
	if q.NeedsV5() && h.clusterVersion() < meta.GateHistoryStates {
		return nil, errOldCluster("a redo, and this option of an undo or a restore, need", meta.GateHistoryStates)
	}
	if err := checkRevert(q, h.clock.Now()); err != nil {
		return nil, err
	}
	if err := o.Normalize(); err != nil {
		return nil, err
	}
	q.StrategyOption = o.StrategyOption
	for start := time.Now(); ; {
		reply, err := s.revertOnce(ctx, h, o)
		hasReason := func(c meta.Conflict) bool { return c.Reason != "" && c.Resolution == "" }
		mayPass := err == nil && reply.Stopped(q.Prefer) && slices.ContainsFunc(reply.Conflicts, hasReason)
		if !mayPass || time.Since(start) > revertPatience || retry.Sleep(ctx, rand.N(revertPatience/20)) != nil {
			return warnOfCut(h, q, reply, err)
		}
	}
}

// warnOfCut tells the caller of an undo that selected changes may be missing from the history.
func warnOfCut(h *host, q *meta.RevertCall, reply *meta.MergeReply, err error) (*meta.MergeReply, error) {
	t, _ := readBy(h.view, history.Find, q.Drive) // the undo has just read this record; without it there is no warning
	switch warning := t.Warning(h.clock.Now().UnixNano()); {
	case warning == "" || q.By == "" || q.Since != 0 || q.SinceID != 0: // an undo with a Since before the cut has failed already
	case err == nil:
		reply.Warning = strings.TrimSuffix(warning+"; "+reply.Warning, "; ")
	case errs.Is(err, errs.NotExist):
		err = errs.E("", errs.NotExist, fmt.Sprintf("%v: %s", err, warning), nil).WithHint("restore those files from a snapshot or a backup")
	}
	return reply, err
}

// revertPatience is how long an undo is repeated while others may be in the middle of a rebase or of a database transaction.
const revertPatience = 5 * time.Second

func (s *historyService) revertOnce(ctx context.Context, h *host, o tree.MergeOptions) (*meta.MergeReply, error) {
	q, own := o.Revert, meta.Version{Drive: o.Revert.Drive}
	if !q.DryRun {
		return h.merger.runReserved(ctx, state.BeginMerge{Drive: q.Drive, From: own, Request: q.Request}, o, q.Force)
	}
	reply, err := readBy(h.merger.progress.counting(ctx, q.Drive, s.replicas.flushed(ctx, q.Group, own)), state.PreviewRevert, o)
	return &reply, err
}

// clockTolerance is how far the clock of a caller may be ahead of the server's.
const clockTolerance = time.Minute

func checkRevert(q *meta.RevertCall, now time.Time) error {
	invalid := func(text, hint string) error { return errs.E("", errs.Invalid, text, nil).WithHint(hint) }
	switch {
	case q.Redo && (q.By != "" || q.IsRestore() || q.IsBounded() || q.Path != q.Root):
		return invalid("a redo takes back the whole of the last undo or restore", "give no author, time or path")
	case !q.Redo && (q.By != "") == q.IsRestore():
		return invalid("an undo needs an author, and a restore needs a time", "give one of the two")
	case q.IsRestore() && (q.Selection.NeedsV5() || q.At != 0 && q.AtID != 0):
		return invalid("a restore returns to one time or entry", "give only that")
	case q.IsRestore() && q.Path == "":
		return invalid("a restore needs a path", "give / for the whole drive")
	case max(q.At, q.Since) > now.Add(clockTolerance).UnixNano():
		return invalid("the time lies in the future", "it is "+now.UTC().Format(time.RFC3339)+" on the server; check the time zone")
	}
	if err := checkAuthor(q.By); err != nil {
		return err
	}
	return checkSideAndAuthor(q.Prefer, q.Author, q.Actor)
}

// authorWith returns the author to record for an actor. Before meta.ClusterV5 it omits the actor,
// because replicas of older releases would index such a record differently.
func (h *host) authorWith(author, actor string) string {
	if h.clusterVersion() < meta.GateActors {
		return author
	}
	return history.AuthorWith(author, actor)
}

func checkAuthor(name string) error {
	if len(name) > 2*capability.MaxLabel {
		return errs.E("", errs.TooBig, fmt.Sprintf("the author %.40q has more than %d bytes", name, 2*capability.MaxLabel), nil)
	}
	return nil
}
