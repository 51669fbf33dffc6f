package sandbox

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

func TestRestartOfTheControlPlane(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	p.make(named("s1"))
	id := h.only(t).ID
	p.restart(h)
	rec := httptest.NewRecorder()
	if err := p.Serve("ws", "s1", rec, httptest.NewRequest(http.MethodGet, "/", nil)); err != nil || rec.Body.String() != id {
		t.Fatalf("%v %s, not %s", err, rec.Body, id)
	}
	if h.starts != 1 {
		t.Errorf("%d starts", h.starts)
	}
}

// The process ends while a sandbox starts; the next one brings it to run.
func TestRestartDuringACreation(t *testing.T) {
	h := newHost()
	entered, once := make(chan struct{}), false
	h.starting = func(ctx context.Context, _ node.Spec) error {
		if once {
			return nil
		}
		once = true
		close(entered)
		<-ctx.Done()
		return errs.E("", errs.Canceled, "", ctx.Err())
	}
	p := newPlane(t, h)
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-entered
		p.restart(h)
		cancel()
	}()
	r := &resource{Workspace: "ws", Name: "s1", Phase: Deploying}
	if err := r.Spec.apply(&Spec{}, p.Regions); err != nil {
		t.Fatal(err)
	}
	if err := p.Resources.Create(ctx, r); err != nil {
		t.Fatal(err)
	}
	<-ctx.Done()
	until(t, "it runs", func() bool { return p.see("s1").Status == Deployed })
	h.only(t)
}

func TestRestartOfTheHost(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	p.make(named("lost"))
	p.make(named("ended"))
	p.stop()
	h.mu.Lock()
	for id, s := range h.runs {
		if s.Name == "lost" {
			delete(h.runs, id)
			delete(h.states, id)
		} else {
			h.states[id] = node.State{ID: id, Phase: node.Failed, Reason: "out of memory", Started: time.Now()}
		}
	}
	h.mu.Unlock()
	p.start(h)
	for _, name := range []string{"lost", "ended"} {
		until(t, name+" is made anew", func() bool {
			out := p.see(name)
			if out.Status != Deployed {
				return false
			}
			for _, e := range out.Events {
				if e.Type == "recreation" {
					return true
				}
			}
			return false
		})
	}
	if h.count() != 2 || h.starts != 4 {
		t.Errorf("%d run after %d starts", h.count(), h.starts)
	}
}

// An operator starts the host with a setting that refuses a sandbox, and then corrects that.
func TestRestartAfterARefusal(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	p.make(named("s1"))
	id := h.only(t).ID
	p.stop()
	clear(h.runs)
	clear(h.states)
	h.starting = func(context.Context, node.Spec) error { return errs.E("", errs.Unsupported, "not allowed", nil) }
	p.start(h)
	until(t, "it has failed", func() bool { return p.see("s1").Status == Failed })
	p.stop()
	h.starting = nil
	p.start(h)
	until(t, "it runs", func() bool { return p.see("s1").Status == Deployed })
	if got := h.only(t).ID; got != id {
		t.Errorf("instance %s runs, which lacks the files of %s", got, id)
	}
}
