package sandbox

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"agentdrive/controlplane/internal/reach"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// wakeLimit bounds how long a request waits for a sandbox that is being made.
const wakeLimit = 30 * time.Second

// maxOpenRequests keeps one sandbox from using up the gateway's descriptors.
const maxOpenRequests = 1024

// live knows which sandboxes answer, so that requests to them need no records.
// The reconciler of this process keeps it: only one process runs it.
type live struct {
	mu    sync.RWMutex // leaf; guards all
	names map[[2]string]answering
	grown chan struct{} // closed when a name is added
}

func newLive() *live {
	return &live{names: map[[2]string]answering{}, grown: make(chan struct{})}
}

// answering is a sandbox that answers.
type answering struct{ uid, id string }

func (l *live) add(r *resource) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key, now := [2]string{r.Workspace, r.Name}, answering{r.UID, instance(r, r.Status.Instance)}
	if l.names[key] == now {
		return
	}
	l.names[key] = now
	close(l.grown)
	l.grown = make(chan struct{})
}

func (l *live) remove(r *resource) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if key := [2]string{r.Workspace, r.Name}; l.names[key].uid == r.UID {
		delete(l.names, key)
	}
}

func (l *live) find(workspace, name string) (answering, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	a, ok := l.names[[2]string{workspace, name}]
	return a, ok
}

// CheckCaller implements gateway.GuardedBackend. It does not reveal whether the sandbox exists.
func (s *Service) CheckCaller(ctx context.Context, workspace, name, caller string) error {
	r, err := s.get(ctx, workspace, name)
	if errs.Is(err, errs.NotExist) || err == nil && !reach.Callers.Lists(r.Meta.Labels, caller) {
		return reach.Refusal(caller, Place(name))
	}
	return err
}

// Tell adds an event to the sandbox that runs by a node.Spec. errs.NotExist.
func (s *Service) Tell(ctx context.Context, spec node.Spec, text string) error {
	_, err := s.Resources.Update(ctx, spec.Workspace, spec.Name, func(r *resource) error {
		if !slices.ContainsFunc(mayRun(r), func(now Running) bool { return now.ID == spec.ID }) {
			return missing(spec.Name)
		}
		r.Note(kernel.Event{Type: "drive", Message: text})
		return nil
	})
	return err
}

// Serve answers a request to the API of a sandbox, whose path is what follows
// the sandbox's URL. Before anything is answered: errs.NotExist, and
// errs.Unavailable for a sandbox that does not run.
func (s *Service) Serve(workspace, name string, w http.ResponseWriter, r *http.Request) error {
	a, err := s.reach(r.Context(), workspace, name)
	if err != nil {
		return err
	}
	return s.serve(a, w, r)
}

// reach finds the running instance of a sandbox, and waits for one that is starting.
func (s *Service) reach(ctx context.Context, workspace, name string) (answering, error) {
	a, ok := s.live.find(workspace, name)
	if !ok {
		if err := s.await(ctx, workspace, name); err != nil {
			return a, err
		}
		if a, ok = s.live.find(workspace, name); !ok {
			return a, errs.E("", errs.Unavailable, "sandbox "+name+" is not ready", nil)
		}
	}
	return a, nil
}

// admit counts a request until done.
func (s *Service) admit(a answering) (done func(), err error) {
	done, open := s.uses.begin(a.uid)
	if open > maxOpenRequests {
		done()
		return nil, errs.E("", errs.Busy, fmt.Sprintf("the sandbox has %d requests in flight; close some streams or connections", maxOpenRequests), nil)
	}
	return done, nil
}

func (s *Service) serve(a answering, w http.ResponseWriter, r *http.Request) error {
	done, err := s.admit(a)
	if err != nil {
		return err
	}
	defer done()
	s.Agent.ServeSandbox(a.id, w, r)
	return nil
}

// await waits for a sandbox that is about to answer.
func (s *Service) await(ctx context.Context, workspace, name string) error {
	ctx, cancel := context.WithTimeout(ctx, wakeLimit)
	defer cancel()
	go s.live.wait(ctx, workspace, name, cancel)
	r, err := s.Resources.Wait(ctx, workspace, name, func(r *resource) bool {
		return r.Deleted != nil || r.Phase == Failed || r.Phase == Terminated || archiveStatus(r) == Archived
	})
	_, ok := s.live.find(workspace, name)
	switch {
	case ok:
		return nil
	case errs.Is(err, errs.NotExist):
		return missing(name)
	case err != nil:
		return errs.E("", errs.Unavailable, "sandbox "+name+" is not ready", err)
	case archiveStatus(r) == Archived:
		return errs.E("", errs.Unavailable, "sandbox "+name+" is archived; unarchive it first", nil)
	case r.Phase == Failed:
		return errs.E("", errs.Unavailable, "sandbox "+name+" has failed: "+r.Status.Reason, nil)
	}
	return missing(name)
}

// wait calls found once the sandbox answers, unless ctx ends before.
func (l *live) wait(ctx context.Context, workspace, name string, found func()) {
	for {
		l.mu.RLock()
		_, ok := l.names[[2]string{workspace, name}]
		grown := l.grown
		l.mu.RUnlock()
		if ok {
			found()
			return
		}
		select {
		case <-grown:
		case <-ctx.Done():
			return
		}
	}
}
