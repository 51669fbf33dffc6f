package serving

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	queueTimeout  = 2 * time.Minute // covers a volume handover and a start
	sessionHeader = "Mcp-Session-Id"
)

// awaitPool waits for the first reconciliation after a creation or a restart.
func (s *Service) awaitPool(ctx context.Context, workspace, name string) (*pool, error) {
	for {
		if p := s.pool(workspace, name); p != nil {
			return p, nil
		}
		if _, err := s.resources.Get(ctx, workspace, name); err != nil {
			return nil, err
		}
		if retry.Sleep(ctx, rolloutPoll) != nil {
			return nil, errs.E("", errs.Unavailable, s.Kind+" "+name+" is not ready", ctx.Err())
		}
	}
}

// Public implements gateway.PublicBackend.
func (s *Service) Public(ctx context.Context, workspace, name string) bool {
	p, err := s.awaitPool(ctx, workspace, name)
	if err != nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return isPublic(&p.r)
}

// PublicPath implements gateway.TriggerBackend.
func (s *Service) PublicPath(ctx context.Context, workspace, name, path string) bool {
	p, err := s.awaitPool(ctx, workspace, name)
	if err != nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return admitsAnonymous(&p.r, p.r.Spec.match(path).Configuration.Path)
}

// Serve implements gateway.Backend. The server sees the path that follows a trigger's.
func (s *Service) Serve(workspace, name string, w http.ResponseWriter, r *http.Request) error {
	p, err := s.awaitPool(r.Context(), workspace, name)
	if err != nil {
		return err
	}
	p.mu.Lock()
	t := p.r.Spec.match(r.URL.EscapedPath())
	p.mu.Unlock()
	t.cutPrefix(r)
	switch trigger := t.Configuration.Path; {
	case t.disabled():
		return errs.E("", errs.Unavailable, "the trigger "+t.ID+" is disabled", nil)
	case t.queues(r):
		return s.queue.accept(workspace, name, trigger, w, r)
	default:
		return withRetries(t.Configuration.Retry, w, r, func(w http.ResponseWriter, r *http.Request) error {
			return s.proxy(workspace, name, trigger, w, r)
		})
	}
}

func (t Trigger) cutPrefix(r *http.Request) {
	if prefix := t.prefix(); prefix != "" {
		r.URL.Path, r.URL.RawPath = cmp.Or(r.URL.Path[len(prefix):], "/"), r.URL.EscapedPath()[len(prefix):]
	}
}

func (t Trigger) queues(r *http.Request) bool {
	return t.Type == asyncTrigger || strings.EqualFold(r.URL.Query().Get("async"), "true")
}

// takeTicket takes the instance out of r's session ID.
func takeTicket(r *http.Request, trigger string) ticket {
	t := ticket{anonymous: r.Header.Get("X-Blaxel-Subject-Id") == "", trigger: trigger}
	if id, session, ok := strings.Cut(r.Header.Get(sessionHeader), "."); ok {
		t.pinned = id
		r.Header.Set(sessionHeader, session)
	}
	return t
}

func (s *Service) acquire(ctx context.Context, workspace, name string, t ticket) (*pool, *instance, error) {
	ctx, cancel := context.WithTimeout(ctx, queueTimeout)
	defer cancel()
	p, err := s.awaitPool(ctx, workspace, name)
	if err != nil {
		return nil, nil, err
	}
	in, err := p.acquire(ctx, t)
	return p, in, err
}

func (s *Service) proxy(workspace, name, trigger string, w http.ResponseWriter, r *http.Request) error {
	var limit time.Duration
	if p := s.pool(workspace, name); p != nil {
		p.mu.Lock()
		limit = requestTimeout(&p.r)
		p.mu.Unlock()
	}
	return withTimeout(limit, w, r, func(w http.ResponseWriter, r *http.Request) error {
		p, in, err := s.acquire(r.Context(), workspace, name, takeTicket(r, trigger))
		if err != nil {
			return err
		}
		defer p.release(in)
		s.Runner.Proxy(in.ID, in.rev.Port, sessionWriter{w, in.ID}, r)
		return nil
	})
}

// sessionWriter prefixes an MCP session ID with its instance, so that routing a
// session needs no table.
type sessionWriter struct {
	http.ResponseWriter
	instance string
}

func (w sessionWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w sessionWriter) WriteHeader(status int) {
	if session := w.Header().Get(sessionHeader); session != "" {
		w.Header().Set(sessionHeader, w.instance+"."+session)
	}
	w.ResponseWriter.WriteHeader(status)
}
