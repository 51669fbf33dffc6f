package serving

import (
	"context"
	"net/http"
	"strings"

	"agentdrive/controlplane/internal/slots"
)

// Hold implements slots.Holder.
func (s *Service) Hold(ctx context.Context, t slots.Target) (slots.Held, error) {
	p, in, err := s.acquire(ctx, t.Workspace, t.Name, ticket{pinned: t.Pinned, anonymous: t.Anonymous, trigger: t.Trigger})
	if err != nil {
		return slots.Held{}, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	_, _, starting := p.survey(in.rev) // such an instance should get its share at once
	return slots.Held{
		Instance: slots.Instance{ID: in.ID, Port: in.rev.Port}, Release: func() { p.release(in) },
		Retired: func() bool { return in.retired.Err() != nil || in.rev.ID != t.Active || starting > 0 },
	}, nil
}

// Follower is the gateway backend in a replica that does not lead. Its Service only reads records.
type Follower struct {
	*Service
	Slots *slots.Client
}

// Changed takes the key of a record that the leader has written, or "" for any.
func (f Follower) Changed(key string) {
	if key == "" || strings.HasPrefix(key, f.Kind+"/") {
		f.aliases.stale.Store(true)
	}
}

// Public implements gateway.PublicBackend.
func (f Follower) Public(ctx context.Context, workspace, name string) bool {
	r, err := f.resources.Get(ctx, workspace, name)
	return err == nil && isPublic(r)
}

// PublicPath implements gateway.TriggerBackend.
func (f Follower) PublicPath(ctx context.Context, workspace, name, path string) bool {
	r, err := f.resources.Get(ctx, workspace, name)
	return err == nil && admitsAnonymous(r, r.Spec.match(path).Configuration.Path)
}

// Serve implements gateway.Backend. An asynchronous request is a change, since it is stored.
func (f Follower) Serve(workspace, name string, w http.ResponseWriter, r *http.Request) error {
	found, err := f.resources.Get(r.Context(), workspace, name)
	if err != nil {
		return err
	}
	trigger := found.Spec.match(r.URL.EscapedPath())
	if trigger.disabled() || trigger.queues(r) || !f.Slots.Reaches() {
		slots.Forward(r)
		return nil
	}
	trigger.cutPrefix(r)
	route := found.Status.Routing
	once := found.Deleted != nil || found.Spec.Disabled || route.Percent > 0
	return withRetries(trigger.Configuration.Retry, w, r, func(w http.ResponseWriter, r *http.Request) error {
		t := takeTicket(r, trigger.Configuration.Path)
		target := slots.Target{
			Kind: f.Kind + "s", Workspace: workspace, Name: name, Record: found.Revision, Once: once,
			Active: route.Active, Pinned: t.pinned, Trigger: t.trigger, Anonymous: t.anonymous,
		}
		once = true // a retry may need another instance
		return withTimeout(requestTimeout(found), w, r, func(w http.ResponseWriter, r *http.Request) error {
			return f.Slots.Serve(target, r, func(instance string) http.ResponseWriter { return sessionWriter{w, instance} })
		})
	})
}
