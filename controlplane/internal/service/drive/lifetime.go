package drive

import (
	"context"
	"slices"
	"time"

	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/lifetime"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
)

// never is the ttl that removes a fork's lifetime.
const never = "never"

// expiryAfter returns when a lifetime that starts now ends; zero means never.
func expiryAfter(ttl string) (time.Time, error) {
	if ttl == "" || ttl == never {
		return time.Time{}, nil
	}
	d, err := units.ParseDuration(ttl)
	if err != nil || d <= 0 {
		return time.Time{}, errs.Invalidf("ttl is %.40q, but must be a time such as 30m, 24h or 2w, or %s", ttl, never)
	}
	return time.Now().UTC().Add(d), nil
}

func applyTTL(ttl string, r *resource) (err error) {
	if ttl == "" {
		return nil
	}
	if r.Status.Origin.Drive == 0 {
		return errs.Invalidf("only a fork can have a lifetime; remove ttl")
	}
	r.Spec.Kept = ttl == never
	r.Spec.Expires, err = expiryAfter(ttl)
	return err
}

func lifetimeOf(r *resource) lifetime.Lifetime {
	return lifetime.Of(r.Meta, r.Spec.Expires, r.Spec.Kept)
}

func hasExpired(r *resource) bool {
	return !r.Spec.Expires.IsZero() && !time.Now().Before(r.Spec.Expires)
}

// expire deletes a fork, unless its name now belongs to another drive, its lifetime was extended, or it is held.
func (s *Service) expire(ctx context.Context, workspace, name string) (held bool, _ error) {
	now, err := s.get(ctx, workspace, name)
	if gone, err := absent(err); gone || err != nil || !hasExpired(now) {
		return false, err
	}
	return s.removeUnlessHeld(ctx, now)
}

// heldPoll is how often an expired fork is checked while it is held. Its snapshots can be deleted without the control plane.
const heldPoll = 5 * time.Minute

// removeUnlessHeld deletes a fork, unless the snapshot of a sandbox includes it.
func (s *Service) removeUnlessHeld(ctx context.Context, r *resource) (held bool, _ error) {
	var h meta.DriveHistory
	call := &meta.HistoryCall{Group: r.Status.Group, Drive: r.Status.Drive}
	if err := s.Meta.Leader(ctx, call.Group, meta.CallDriveHistory, call, &h); err != nil && !errs.Is(err, errs.NotExist) {
		return false, err
	}
	if slices.ContainsFunc(h.Snapshots, func(s meta.SnapshotInfo) bool { return ownfork.IsSnapshotTag(s.Name) }) {
		return true, nil
	}
	return false, s.removeExactly(ctx, r)
}

// removeExactly deletes the drive of r, but not another that has taken its name since r was read.
func (s *Service) removeExactly(ctx context.Context, r *resource) error {
	if err := s.Meta.DeleteDrive(ctx, meta.DriveCall{Name: s.info(r).Name, Force: true, Only: r.Status.Drive}); err != nil {
		return err
	}
	return s.forget(ctx, r)
}

// checkLifetimesKnown fails while a control plane of an earlier release may still lead. That would drop the lifetimes from the records.
func (s *Service) checkLifetimesKnown(ctx context.Context) error {
	if s.Meta == nil {
		return errs.E("", errs.Unsupported, "this control plane has no forks of drives", nil)
	}
	m, err := s.Meta.Map(ctx)
	if err == nil && m.ClusterVersion < meta.GateLifetimes {
		return errs.Invalidf("a fork with a lifetime needs cluster version 6; finish the upgrade first")
	}
	return err
}
