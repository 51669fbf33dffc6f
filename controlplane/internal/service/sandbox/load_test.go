package sandbox

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/internal/worker"
	"agentdrive/controlplane/node"
)

func TestWaitingStartsOccupyNoWorker(t *testing.T) {
	h, ready := newHost(), make(chan struct{})
	var waiting atomic.Int32
	h.starting = func(ctx context.Context, s node.Spec) error {
		if s.Name != "quick" {
			worker.Release(ctx)
			waiting.Add(1)
			<-ready
		}
		return nil
	}
	p := newPlane(t, h)
	defer close(ready)
	for i := range 20 {
		if err := p.Resources.Create(t.Context(), &resource{Workspace: "ws", Name: fmt.Sprint("slow-", i), Phase: Deploying}); err != nil {
			t.Fatal(err)
		}
	}
	until(t, "all slow starts have begun", func() bool { return waiting.Load() == 20 })
	p.make(named("quick"))
}

func TestHostShortOfMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost()
		p := newPlane(t, h)
		var available atomic.Int32
		p.Memory = func() capacity.Memory { return capacity.Memory{TotalMiB: 2000, AvailableMiB: int(available.Load())} }
		_, err := p.create(t.Context(), &api.Request{Workspace: "ws", Body: named("s")})
		if problem, ok := errors.AsType[*api.Problem](err); !ok || problem.Status != http.StatusTooManyRequests || h.count() != 0 {
			t.Fatalf("%v, and %d run", err, h.count())
		}
		time.AfterFunc(10*time.Second, func() { available.Store(1000) })
		p.make(named("s"))
		id := h.only(t).ID
		h.mu.Lock()
		h.states[id] = node.State{ID: id, Phase: node.Running, OOMKills: 2}
		h.mu.Unlock()
		time.Sleep(3 * lookEvery)
		events := fmt.Sprint(p.see("s").Events)
		for _, want := range []string{"short of memory", "has only 2000 MiB", "lack of memory: 2"} {
			if strings.Count(events, want) != 1 {
				t.Errorf("want %q once in %s", want, events)
			}
		}
	})
}
