package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// flushPatience is how long a list waits for mounts. One that has died would delay it until its session expires.
const flushPatience = 2 * time.Second

// forkStates answers meta.CallForkStates. It disturbs only the mounts that may buffer the first change of a fork.
func (s *snapshotService) forkStates(ctx context.Context, q *meta.ForkStatesCall) (*meta.ForkStatesReply, error) {
	if len(q.Drives) > meta.MaxForkStates {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("the call names more than %d drives", meta.MaxForkStates), nil)
	}
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	buffering, err := h.bufferingDrives(ctx) // first, so that a change is either still buffered or in the view
	if err != nil {
		return nil, err
	}
	states := map[meta.DriveID]meta.ForkState{}
	check := func(drives []meta.DriveID) error {
		return s.replicas.confirmed(ctx, q.Group)(func(v kv.View) error { return checkForks(ctx, v, drives, states) })
	}
	if err := check(q.Drives); err != nil {
		return nil, err
	}
	maps.DeleteFunc(buffering, func(id meta.DriveID, _ bool) bool {
		return !slices.Contains([]meta.ForkState{meta.ForkUnchanged, meta.ForkMerged, meta.ForkUndone}, states[id])
	})
	if len(buffering) > 0 {
		for id := range buffering {
			states[id] = meta.ForkUnknown
		}
		err = check(h.flushWithinPatience(ctx, slices.Collect(maps.Keys(buffering))))
	}
	return &meta.ForkStatesReply{States: states}, err
}

func checkForks(ctx context.Context, v kv.View, drives []meta.DriveID, states map[meta.DriveID]meta.ForkState) error {
	checker := state.NewForkChecker(v)
	for _, id := range drives {
		if ctx.Err() != nil {
			return contextError("fork.states", ctx)
		}
		found, err := checker.State(id)
		if err != nil {
			return err
		} else if found != "" {
			states[id] = found
		}
	}
	return nil
}

// bufferingDrives is core.Server.BufferingDrives.
func (h *host) bufferingDrives(ctx context.Context) (map[meta.DriveID]bool, error) {
	answer := make(chan map[meta.DriveID]bool, 1)
	h.mail.put(inspection{read: func(c *core.Server) { answer <- c.BufferingDrives() }})
	select {
	case drives := <-answer:
		if drives != nil {
			return drives, nil
		}
	case <-ctx.Done():
		return nil, contextError("fork.states", ctx)
	case <-h.ctx.Done():
	}
	return nil, errs.E("fork.states", errs.Unavailable, "the leader is changing", nil)
}

// flushWithinPatience returns the drives whose mounts have flushed in time.
func (h *host) flushWithinPatience(ctx context.Context, drives []meta.DriveID) (flushed []meta.DriveID) {
	ctx, cancel := context.WithTimeout(ctx, flushPatience)
	defer cancel()
	failures := make([]error, len(drives))
	var flushing sync.WaitGroup
	for i, id := range drives {
		flushing.Go(func() { _, failures[i] = h.submit(ctx, &state.FlushDrive{Drive: id}) })
	}
	flushing.Wait()
	for i, id := range drives {
		if failures[i] == nil {
			flushed = append(flushed, id)
		}
	}
	return flushed
}
