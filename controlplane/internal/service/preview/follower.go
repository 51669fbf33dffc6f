package preview

import (
	"context"
	"strings"

	"agentdrive/internal/errs"
)

// Changed updates the routes in a replica that does not lead. It takes the key of a record
// that the leader has written, or "" for any.
func (s *Service) Changed(ctx context.Context, key string) error {
	switch kind, rest, _ := strings.Cut(key, "/"); kind {
	case "", domainKind:
		s.writing.Lock()
		defer s.writing.Unlock()
		s.mu.Lock()
		s.loaded = false
		s.mu.Unlock()
		return s.load(ctx)
	case previewKind:
		sandboxUID, name, _ := strings.Cut(rest, "/")
		return s.write(ctx, func() error { return s.reload(ctx, sandboxUID, name) })
	}
	return nil
}

func (s *Service) reload(ctx context.Context, sandboxUID, name string) error {
	now, err := s.previews.Get(ctx, sandboxUID, name)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	for host, old := range s.routes { // changes only under s.writing
		if old.Workspace == sandboxUID && old.Name == name && (now == nil || now.Spec.Host != host) {
			s.unpublish(old.resource)
		}
	}
	if now != nil {
		s.publish(now)
	}
	return nil
}
