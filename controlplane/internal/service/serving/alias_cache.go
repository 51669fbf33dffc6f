package serving

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
)

// aliasMaxAge covers a write that takes effect after its request has failed.
const aliasMaxAge = 30 * time.Second

// aliasCache keeps gateway requests, which need no credential, from listing the records.
type aliasCache struct {
	stale atomic.Bool // set after each write of the API

	lock        *semaphore.Weighted // guards the rest
	expires     time.Time
	byWorkspace map[string][]aliasRoute
}

type aliasRoute struct{ path, name string }

// aliasRoutes returns the aliases of a workspace, read-only.
func (s *Service) aliasRoutes(ctx context.Context, workspace string) ([]aliasRoute, error) {
	c := &s.aliases
	if err := c.lock.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer c.lock.Release(1)
	if c.stale.Swap(false) || time.Now().After(c.expires) {
		c.expires, c.byWorkspace = time.Time{}, map[string][]aliasRoute{}
		err := s.resources.Each(ctx, "", func(r *resource) error {
			if r.Deleted == nil {
				for _, path := range r.Spec.Aliases {
					c.byWorkspace[r.Workspace] = append(c.byWorkspace[r.Workspace], aliasRoute{path, r.Name})
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		c.expires = time.Now().Add(aliasMaxAge)
	}
	return c.byWorkspace[workspace], nil
}
