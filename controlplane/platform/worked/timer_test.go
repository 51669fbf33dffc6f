package worked

import (
	"context"
	"net/http"
	"testing"
	"time"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/kernel"
)

func TestTimer(t *testing.T) {
	s := &Service{Timers: kernel.NewCollection[Wanted, Seen](kernel.NewMemory(), "timer")}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		(&kernel.Loop[Wanted, Seen]{Resources: s.Timers, Reconciler: s}).Run(ctx)
	}()
	t.Cleanup(func() { cancel(); <-ended })

	c := apitest.New(t, apitest.Admin, s)
	if a := c.Do(http.MethodPost, "/v0/timers", `{"metadata":{"name":"egg"},"spec":{"seconds":0}}`); a.Status != 400 {
		t.Errorf("no time at all: %s", a.Body)
	}
	if a := c.Do(http.MethodPost, "/v0/timers", `{"metadata":{"name":"egg"},"spec":{"seconds":1}}`); a.Status != 200 || a.JSON(t)["status"] != "RUNNING" {
		t.Fatalf("%s", a.Body)
	}
	wait, stop := context.WithTimeout(ctx, 30*time.Second)
	defer stop()
	if _, err := s.Timers.Wait(wait, "w", "egg", func(r *resource) bool { return r.Phase == "RUNG" }); err != nil {
		t.Error(err)
	}
	if a := c.Do(http.MethodGet, "/v0/timers", nil); len(a.JSON(t)["data"].([]any)) != 1 {
		t.Errorf("%s", a.Body)
	}
}
