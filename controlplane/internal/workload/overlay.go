package workload

import (
	"context"
	"errors"
	"fmt"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Overlays manages the overlays of workloads; see drive.Overlays.
type Overlays interface {
	Check(ctx context.Context, who Identity, o ownfork.Overlay) error
	Start(ctx context.Context, owner string, who Identity, o ownfork.Overlay, start func(*node.Overlay) error) error
	Commit(ctx context.Context, req *api.Request, owner string, who Identity, s node.Spec, in ownfork.Commit) (ownfork.Committed, error)
	CommitAtEnd(ctx context.Context, owner string, who Identity, s node.Spec, o ownfork.Overlay, labels map[string]string) error
	Uncommitted(ctx context.Context, workspace, owner, instance string) bool
	HasFork(ctx context.Context, workspace, name string) bool
	Share(ctx context.Context, workspace, from, to string) error
	Release(ctx context.Context, workspace, owner string) error
}

func (r *Runner) startWithOverlay(ctx context.Context, s Spec) error {
	if !s.Forks.Overlay.Exists() {
		return r.Backend.Start(ctx, s)
	}
	if err := r.Overlays.Check(ctx, s.Identity, s.Forks.Overlay); err != nil {
		return err
	}
	return r.Overlays.Start(ctx, s.ID, s.Identity, s.Forks.Overlay, func(o *node.Overlay) error {
		s.Overlay = o
		return r.Backend.Start(ctx, s)
	})
}

// ErrNotCommitted is the result of a Runner.Stop that has removed an instance without the commit that it had asked for.
var ErrNotCommitted = errors.New("the overlay was not committed, because its changes or its drive no longer exist")

// CommitAtEnd makes the commit that an instance has asked for, if any. It is for Host.BeforeDelete.
// Nobody can tell a task to give up its changes, so a commit that exceeds a quota or a permission fails once, and is not tried again.
func (r *Runner) CommitAtEnd(ctx context.Context, id string) error {
	rec, err := r.Records.Get(ctx, scope, id)
	if err == nil && rec.Spec.Forks.Overlay.AtEnd != "" {
		s := rec.Spec
		if err = r.Overlays.CommitAtEnd(ctx, id, s.Identity, s.NodeSpec(), s.Forks.Overlay, s.ForkLabels); err == nil {
			s.Forks.Overlay.AtEnd = ""
			err = r.Records.SetSpec(ctx, scope, id, s)
		}
	}
	if errs.Is(err, errs.NotExist) { // Stop goes on, and returns ErrNotCommitted
		return nil
	}
	if errs.Is(err, errs.Quota) || errs.Is(err, errs.Access) {
		rec.Spec.Forks.Overlay.AtEnd = ""
		return errors.Join(fmt.Errorf("the overlay was not committed: %w", err), r.Records.SetSpec(ctx, scope, id, rec.Spec))
	}
	return err
}
