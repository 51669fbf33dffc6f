package preview

import (
	"context"
	"crypto/sha256"
	"slices"
	"time"

	"agentdrive/internal/errs"
)

// route is an immutable snapshot of a preview.
type route struct {
	*resource
	tokens map[[sha256.Size]byte]time.Time // expiry by hash of the value
	// revoked ends when someone may have lost access, which cuts open connections.
	revoked context.Context
	revoke  context.CancelFunc
}

// write runs a change of records, which must call publish or unpublish. If its
// outcome is unknown, the routes are loaded again before their next use.
func (s *Service) write(ctx context.Context, change func() error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if err := s.load(ctx); err != nil {
		return err
	}
	err := change()
	if err != nil && !errs.Is(err, errs.Invalid) && !errs.Is(err, errs.Exist) && !errs.Is(err, errs.NotExist) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.loaded = false
	}
	return err
}

func (s *Service) load(ctx context.Context) error {
	if s.loaded { // changes only under s.writing
		return nil
	}
	routes := map[string]*route{}
	err := s.previews.Each(ctx, "", func(r *resource) error {
		routes[r.Spec.Host] = s.newRoute(r)
		return nil
	})
	if err != nil {
		return err
	}
	verified := map[string]*domain{}
	err = s.domains.Each(ctx, "", func(d *domain) error {
		if d.Spec.Verified {
			verified[d.Name] = d
		}
		return nil
	})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for host, old := range s.routes {
		old.handOver(routes[host])
	}
	s.routes, s.verified, s.loaded = routes, verified, true
	return nil
}

func (s *Service) newRoute(r *resource) *route {
	rt := &route{resource: r, tokens: map[[sha256.Size]byte]time.Time{}}
	for _, t := range r.Spec.Tokens {
		rt.tokens[sha256.Sum256([]byte(s.tokenValue(r, t)))] = t.Expires
	}
	rt.revoked, rt.revoke = context.WithCancel(context.Background())
	return rt
}

// handOver keeps the connections of old open only if next admits all of them.
func (old *route) handOver(next *route) {
	keeps := next != nil && next.UID == old.UID && next.Spec.Spec.Public == old.Spec.Spec.Public && next.Spec.Spec.Port == old.Spec.Spec.Port
	for hash, expires := range old.tokens {
		keeps = keeps && (next.tokens[hash].Equal(expires) || time.Now().After(expires))
	}
	if keeps {
		next.revoked, next.revoke = old.revoked, old.revoke
	} else {
		old.revoke()
	}
}

func (s *Service) publish(r *resource) {
	next := s.newRoute(r)
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.routes[r.Spec.Host]; old != nil {
		old.handOver(next)
	}
	s.routes[r.Spec.Host] = next
}

func (s *Service) unpublish(r *resource) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.routes[r.Spec.Host]; old != nil && old.UID == r.UID {
		old.revoke()
		delete(s.routes, r.Spec.Host)
	}
}

// servesBelow reports whether the hosts directly below a domain are previews.
func (s *Service) servesBelow(ctx context.Context, name string) (found bool, err error) {
	if slices.Contains(s.Domains, name) {
		return true, nil
	}
	s.mu.RLock()
	found, known := s.verified[name] != nil, s.verified != nil
	s.mu.RUnlock()
	if !known { // once after a start; later, an outage of the records must not stop the gateway
		err = s.write(ctx, func() error { found = s.verified[name] != nil; return nil })
	}
	return found, err
}

// lookup returns errs.NotExist unless a preview has the host.
func (s *Service) lookup(ctx context.Context, host string) (*route, error) {
	s.mu.RLock()
	rt, loaded := s.routes[host], s.loaded
	s.mu.RUnlock()
	if !loaded {
		if err := s.write(ctx, func() error { rt = s.routes[host]; return nil }); err != nil {
			return nil, err
		}
	}
	if rt == nil || expired(rt.resource) {
		return nil, errs.E("", errs.NotExist, "no preview has this URL; it may have expired, or its sandbox has ended", nil)
	}
	return rt, nil
}
