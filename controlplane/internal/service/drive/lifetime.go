package drive

import (
	"context"
	"time"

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
		return errs.Invalidf("only a fork can have a lifetime; remove spec.ttl")
	}
	r.Spec.Kept = ttl == never
	r.Spec.Expires, err = expiryAfter(ttl)
	return err
}

func hasExpired(r *resource) bool {
	return !r.Spec.Expires.IsZero() && !time.Now().Before(r.Spec.Expires)
}

// expire deletes a fork, unless its name now belongs to another drive or its lifetime was extended.
func (s *Service) expire(ctx context.Context, r *resource) error {
	now, err := s.get(ctx, r.Workspace, r.Name)
	if gone, err := absent(err); gone || err != nil || !hasExpired(now) {
		return err
	}
	return s.remove(ctx, r.Workspace, r.Name)
}

// checkLifetimesKnown fails while a control plane of an earlier release may still lead. That would drop the lifetimes from the records.
func (s *Service) checkLifetimesKnown(ctx context.Context) error {
	if s.Meta == nil {
		return errs.E("", errs.Unsupported, "this control plane has no forks of drives", nil)
	}
	m, err := s.Meta.Map(ctx)
	if err == nil && m.ClusterVersion < meta.ClusterV6 {
		return errs.Invalidf("a fork with a lifetime needs cluster version 6; finish the upgrade first")
	}
	return err
}
