package slots

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/internal/call"
)

// site is a leader, a workload and the network of a client.
type site struct {
	*Client
	server                     atomic.Pointer[Server] // nil: unreachable
	taken, load, open, charged atomic.Int64
}

func newSite() *site {
	s := new(site)
	s.Client = NewClient(s, workload{s})
	s.elect()
	return s
}

func (s *site) elect() {
	s.server.Store(&Server{
		Holders: map[string]Holder{"": s}, Locator: s,
		Reserve: func(context.Context, string, string, []string, call.Tokens) (func(call.Tokens), error) {
			return func(used call.Tokens) { s.charged.Add(used.Output) }, nil
		},
	})
}

func (s *site) RoundTrip(r *http.Request) (*http.Response, error) {
	server, w := s.server.Load(), httptest.NewRecorder()
	if server == nil {
		return nil, errors.New("unreachable")
	}
	server.Handler().ServeHTTP(w, r)
	return w.Result(), nil
}

func (s *site) Locate(string) string { return "pod" }

func (s *site) Hold(context.Context, Target) (Held, error) {
	s.taken.Add(1)
	s.load.Add(1)
	return Held{Instance{ID: "a"}, func() bool { return false }, func() { s.load.Add(-1) }}, nil
}

type workload struct{ s *site }

func (workload) Passes(*http.Request) bool { return true }

func (w workload) Serve(_, _ string, _ http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/stream" {
		w.s.open.Add(1)
		<-r.Context().Done()
		w.s.open.Add(-1)
	}
}

func (s *site) get(t Target, path string) error {
	return s.Serve(t, httptest.NewRequest("GET", path, nil), func(string) http.ResponseWriter { return nil })
}

// after lets time pass, and checks the requests in flight and the leaders' count of them.
func (s *site) after(t *testing.T, d time.Duration, open, load int64) {
	t.Helper()
	for range d / RenewInterval {
		time.Sleep(RenewInterval)
		s.Renew()
	}
	synctest.Wait()
	if s.open.Load() != open || s.load.Load() != load {
		t.Fatalf("%d requests are open and %d counted, want %d and %d", s.open.Load(), s.load.Load(), open, load)
	}
}

func TestRequestsShareASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite()
		for range 100 {
			if err := errors.Join(s.get(Target{}, "/"), s.get(Target{Once: true}, "/")); err != nil {
				t.Fatal(err)
			}
		}
		s.after(t, 0, 0, 1)
		s.after(t, Lifetime, 0, 0)
		if n := s.taken.Load(); n != 1+100 {
			t.Errorf("%d slots were taken", n)
		}
	})
}

func TestSlotsEndOnBothSidesOfAPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite()
		go s.get(Target{}, "/stream")
		ctx, cut := context.WithCancel(t.Context())
		if _, err := s.Reserve(WithOrigin(ctx, Origin{Cut: cut}), "w", "models/m", nil, call.Tokens{Output: 7}); err != nil {
			t.Fatal(err)
		}
		s.after(t, 3*expiry, 1, 1)
		s.server.Store(nil)
		if refusal, ok := errors.AsType[*call.Refusal](s.get(Target{}, "/")); !ok || !refusal.Retryable {
			t.Errorf("a new request: %v", refusal)
		}
		s.after(t, expiry, 0, 0)
		if s.charged.Load() != 7 || ctx.Err() == nil {
			t.Errorf("%d tokens were charged, and the request ended with %v", s.charged.Load(), ctx.Err())
		}
	})
}

func TestRequestsMayFinishAfterAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite()
		go s.get(Target{}, "/stream")
		s.after(t, Lifetime, 1, 1)
		s.elect()
		s.after(t, expiry/2, 1, 1)
		s.after(t, expiry/2, 0, 0)
	})
}
