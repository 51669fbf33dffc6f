package agent_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/controlplane/node/agent"
)

// freezer is a runtime whose sandbox reports every request that it gets while frozen.
type freezer struct {
	*host
	frozen             atomic.Bool
	freezes, keepAlive atomic.Int32
	asked              atomic.Int32
}

func (f *freezer) Freeze(string) (bool, error) {
	f.frozen.Store(true)
	f.freezes.Add(1)
	return true, nil
}

func (f *freezer) Thaw(string) error           { f.frozen.Store(false); return nil }
func (f *freezer) Frozen(string) (bool, error) { return f.frozen.Load(), nil }

func TestStandby(t *testing.T) {
	f := &freezer{host: &host{}}
	guest := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			time.Sleep(20 * time.Millisecond)
		}
		if f.frozen.Load() {
			t.Errorf("frozen during %s", r.URL)
		}
		f.asked.Add(1)
		fmt.Fprintf(w, `{"keepAliveProcesses": %d}`, f.keepAlive.Load())
	}))
	defer guest.Close()
	f.guest = guest.Listener.Addr().String()
	await := func(what string, ok func() bool) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal("timed out waiting for " + what)
			}
		}
	}
	get := func(a *agent.Agent, path string) {
		w := httptest.NewRecorder()
		a.ServeSandbox("s", w, httptest.NewRequest(http.MethodGet, path, nil))
		if w.Code != http.StatusOK {
			t.Errorf("%s: %d %s", path, w.Code, w.Body)
		}
	}

	a := agent.New(f, f, f)
	a.UseStandby(time.Millisecond, slog.New(slog.DiscardHandler))
	f.keepAlive.Store(1)
	a.AllowStandby("s")
	await("three checks", func() bool { return f.asked.Load() >= 3 })
	if f.freezes.Load() != 0 {
		t.Error("frozen despite keepAlive")
	}
	f.keepAlive.Store(0)
	for i := range 200 { // races with the timer
		get(a, []string{"/", "/entrypoint"}[i%2])
		time.Sleep(time.Duration(i%20) * 100 * time.Microsecond)
	}
	get(a, "/slow")
	await("standby", func() bool { return a.InStandby("s") })

	restarted := agent.New(f, f, f) // with standby off
	restarted.AllowStandby("s")
	get(restarted, "/")
	if restarted.InStandby("s") {
		t.Error("still in standby after a request")
	}
	f.frozen.Store(true)
	if err := a.Delete(t.Context(), "s"); err != nil || f.frozen.Load() {
		t.Errorf("deleted while frozen, or %v", err)
	}
}
