package serving

import (
	"context"
	"slices"
	"strings"
	"sync"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// A trigger's path may lie outside its resource's own, as "webhook" does. Such an alias is
// stored as the trigger KINDs/NAME/webhook, to which the gateway passes its requests.

// within reports whether path is dir or below it.
func within(path, dir string) bool {
	rest, ok := strings.CutPrefix(path, dir)
	return ok && (rest == "" || rest[0] == '/')
}

// mayAlias excludes the paths of other kinds of workloads.
func (s *Service) mayAlias(path string) bool {
	first, rest, _ := strings.Cut(path, "/")
	return first == s.Kind+"s" && rest != "" || !slices.Contains([]string{"agents", "functions", "jobs", "models", "sandboxes", "applications"}, first)
}

// ownsPath reports whether path is that of an existing resource, which goes before any alias.
func (s *Service) ownsPath(ctx context.Context, workspace, path string) (bool, error) {
	rest, ok := strings.CutPrefix(path, s.Kind+"s/")
	name, _, _ := strings.Cut(rest, "/")
	if !ok || s.pool(workspace, name) != nil {
		return ok, nil
	}
	_, err := s.resources.Get(ctx, workspace, name)
	if errs.Is(err, errs.NotExist) {
		return false, nil
	}
	return err == nil, err
}

// Alias implements gateway.AliasBackend.
func (s *Service) Alias(ctx context.Context, workspace, path string) (name string, err error) {
	if owned, err := s.ownsPath(ctx, workspace, path); owned || err != nil || workspace == "" || !s.mayAlias(path) {
		return "", err
	}
	routes, err := s.aliasRoutes(ctx, workspace)
	for _, route := range routes {
		if within(path, route.path) {
			return route.name, nil
		}
	}
	return "", err
}

// PathLocks makes checking and storing trigger paths one step. Only the leader writes, so
// locks in memory suffice. The zero value is ready to use.
type PathLocks struct {
	byWorkspace sync.Map // of *sync.Mutex
}

// lock waits for the workspace's other deployments that name a path, if req names one.
func (l *PathLocks) lock(req *api.Request) (unlock func()) {
	if !slices.ContainsFunc(req.Body.(*Deployment).Spec.Triggers, func(t Trigger) bool { return t.Configuration.Path != "" }) {
		return func() {}
	}
	entry, _ := l.byWorkspace.LoadOrStore(req.Workspace, new(sync.Mutex))
	mu := entry.(*sync.Mutex)
	mu.Lock()
	return mu.Unlock
}

// checkAlias refuses a path that another agent or function answers.
func (s *Service) checkAlias(ctx context.Context, r *resource, alias string) error {
	place := s.identity(r).Place()
	if owned, err := s.ownsPath(ctx, r.Workspace, alias); err != nil {
		return err
	} else if owned || !s.mayAlias(alias) {
		return errs.Invalidf("the trigger path %.80q belongs to other workloads; choose another, such as %s/hook", alias, place)
	}
	for _, kind := range []string{"agent", "function"} {
		err := kernel.NewCollection[desired, observed](s.Records, kind).Each(ctx, r.Workspace, func(other *resource) error {
			if other.UID != r.UID && slices.ContainsFunc(other.Spec.Aliases, func(a string) bool { return within(a, alias) || within(alias, a) }) {
				return errs.Invalidf("the trigger path %.80q overlaps one of %s %s; choose another, such as %s/hook", alias, kind, other.Name, place)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
