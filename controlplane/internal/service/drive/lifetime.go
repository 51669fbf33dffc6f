package drive

import (
	"context"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/units"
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
