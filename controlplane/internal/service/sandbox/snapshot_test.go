package sandbox

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/statestore"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/internal/errs"
)

// savingHost saves the ID of an instance as its state.
type savingHost struct {
	*host
	full   atomic.Bool // saving and loading fail
	paused atomic.Bool
	loaded sync.Map // sandbox name to the state from which it started
	images sync.Map // owner to whether it still retains its image
}

func (h *savingHost) failure() error {
	if h.full.Load() {
		return errs.E("", errs.NoSpace, "no space", nil)
	}
	return nil
}

func (h *savingHost) Save(_ context.Context, id string, w io.Writer, last bool, paused func() error) (node.Saved, error) {
	h.paused.Store(last)
	if err := paused(); err != nil {
		return node.Saved{}, err
	}
	fmt.Fprint(w, id)
	return node.Saved{}, h.failure()
}

func (h *savingHost) Start(ctx context.Context, s node.Spec) (node.State, error) {
	st, err := h.host.Start(ctx, s)
	if err != nil || s.From == nil {
		return st, err
	}
	return st, s.From.Read(ctx, func(r io.Reader) error {
		state, _ := io.ReadAll(r) // the test compares it
		h.loaded.Store(s.Name, string(state))
		return h.failure()
	})
}

func (h *savingHost) Continue(string) error                                        { h.paused.Store(false); return nil }
func (*savingHost) CheckSaved(node.Saved) error                                    { return nil }
func (*savingHost) DriveMounts(context.Context, string) ([]node.DriveMount, error) { return nil, nil }
func (h *savingHost) RetainImage(_, owner string) error                            { h.images.Store(owner, true); return nil }
func (h *savingHost) ReleaseImage(owner string) error                              { h.images.Store(owner, false); return nil }

// savingSite has the sandbox "a" with the snapshot "one".
type savingSite struct {
	*plane
	host   *savingHost
	client *apitest.Client
	state  string // in the snapshot
	id     string
}

func newSavingSite(t *testing.T) *savingSite {
	t.Parallel()
	s := &savingSite{plane: newPlane(t, newHost()), host: &savingHost{host: newHost()}}
	s.catalog = newCatalog(t)
	s.restart(s.host)
	s.as(apitest.Admin)
	s.want(200, "", `POST /sandboxes {"metadata": {"name": "a"}, "spec": {}}`)
	s.id = s.want(200, `"includesMemory":false`, `POST /sandboxes/a/snapshots {"name": "one"}`).JSON(t)["id"].(string)
	s.state = s.host.only(t).ID
	return s
}

func (s *savingSite) as(who apitest.As) { s.client = apitest.New(s.t, who, s.Service, s.snapshots) }

// want sends "METHOD PATH [BODY]".
func (s *savingSite) want(status int, text, request string) apitest.Answer {
	s.t.Helper()
	parts := strings.SplitN(request, " ", 3)
	var body any
	if len(parts) == 3 {
		body = parts[2]
	}
	a := s.client.Do(parts[0], "/v0"+parts[1], body)
	if a.Status != status || !strings.Contains(string(a.Body), text) {
		s.t.Errorf("%s: got %d %s, want %d with %q", request, a.Status, a.Body, status, text)
	}
	return a
}

func (s *savingSite) wantLoaded(name string) {
	s.t.Helper()
	if got, _ := s.host.loaded.LoadAndDelete(name); got != s.state {
		s.t.Errorf("%s started from %v, not %s", name, got, s.state)
	}
}

func (s *savingSite) wantNothingSaved() {
	until(s.t, "the end of all snapshots", func() bool {
		return s.snapshots.Records.Each(s.t.Context(), "", func(*snapshot) error { return io.EOF }) == nil
	})
	for owner, retained := range s.host.images.Range {
		left, err := s.catalog.List(s.t.Context(), statestore.Ref(strings.TrimPrefix(owner.(string), "snapshot-"), "").Workspace)
		if retained.(bool) || len(left) > 0 || err != nil {
			s.t.Errorf("%s: image retained %v, volumes %v, %v", owner, retained, left, err)
		}
	}
}

func TestSnapshotRefusals(t *testing.T) {
	s := newSavingSite(t)
	s.want(200, "", `POST /sandboxes/a/fork {"targetName": "b"}`)
	s.want(404, "", "POST /sandboxes/b/snapshots/"+s.id+"/restore")
	s.want(200, "", `POST /sandboxes/b/snapshots {"name": "one"}`)
	for request, text := range map[string]string{
		`DELETE /snapshots/one`:                                               "use its ID",
		`POST /snapshots {}`:                                                  "source.name",
		`POST /sandboxes/a/snapshots {"name": "x/y"}`:                         "cannot name",
		`POST /sandboxes/a/snapshots {"source": {"name": "b"}}`:               "another sandbox",
		`POST /sandboxes/a/fork {"targetName": "C"}`:                          "lower-case",
		`POST /sandboxes/a/fork {"targetName": "c", "port": 1}`:               "only to applications",
		`POST /sandboxes/a/fork {"targetName": "c", "envs": [{"name": "="}]}`: "envs",
	} {
		s.want(400, text, request)
	}
	stranger, workload := apitest.Admin, apitest.Admin
	stranger.Workspace, workload.Role = "other", identity.RoleWorkload
	for status, who := range map[int]apitest.As{404: stranger, 403: workload} {
		s.as(who)
		for _, request := range []string{
			"GET /snapshots/ID", "DELETE /snapshots/ID", `POST /snapshots/ID/fork {"targetName": "c"}`, `POST /snapshots {"source": {"name": "a"}}`,
			"GET /sandboxes/a/snapshots", "DELETE /sandboxes/a/snapshots/ID", "POST /sandboxes/a/snapshots/ID/restore",
			`POST /sandboxes/a/fork {"targetName": "c"}`, "POST /sandboxes/a/archive", "POST /sandboxes/a/unarchive",
		} {
			s.want(status, "", strings.Replace(request, "ID", s.id, 1))
		}
	}
	s.as(stranger)
	s.want(200, `"data":[]`, "GET /snapshots")
	s.restart(struct {
		*host
		node.SavingAgent
	}{s.host.host, agent.New(nil, nil, nil)}) // a runtime that is no node.Saver
	s.as(apitest.Admin)
	s.want(501, "on this host", "POST /sandboxes/a/snapshots {}")
	s.want(501, "on this host", "POST /sandboxes/a/archive")
	s.want(501, "on this host", "POST /sandboxes/a/snapshots/one/restore")
}

func TestFailuresKeepSavedState(t *testing.T) {
	s := newSavingSite(t)
	s.host.full.Store(true)
	s.want(507, "no space", `POST /sandboxes/a/snapshots {"name": "two"}`)
	s.want(507, "no space", `POST /sandboxes/a/snapshots {"name": "two"}`)
	s.want(500, "no space", `POST /snapshots/one/fork {"targetName": "b"}`)
	s.want(404, "", "GET /sandboxes/b")
	s.want(409, "no space", "POST /sandboxes/a/archive")
	if s.host.paused.Load() {
		t.Error("the sandbox stays paused after a failed archive")
	}
	s.host.full.Store(false)
	s.want(200, `"status":"ARCHIVED"`, "POST /sandboxes/a/archive")
	s.want(409, "unarchive it", `PUT /sandboxes/a {"metadata": {}, "spec": {"runtime": {"memory": 512}}}`)
	for _, request := range []string{"POST /sandboxes/a/unarchive", "POST /sandboxes/a/snapshots/one/restore"} {
		s.host.full.Store(true)
		s.want(409, "no space", request)
		s.host.full.Store(false)
		s.host.loaded.Clear()
		s.want(200, "", request)
		s.wantLoaded("a")
		s.host.only(t)
	}
	s.want(200, "", "POST /sandboxes/a/archive")
	s.want(200, "", "DELETE /sandboxes/a")
	s.want(204, "", "DELETE /snapshots/one")
	s.wantNothingSaved()
}

func TestStartingForksOutliveTheirSnapshotAndTheProcess(t *testing.T) {
	s := newSavingSite(t)
	starting := make(chan struct{})
	s.host.starting = func(ctx context.Context, _ node.Spec) error {
		starting <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	}
	var requests sync.WaitGroup
	forks := map[string]string{"b": "/snapshots/one", "c": "/snapshots/one", "d": "/sandboxes/a"}
	for name, from := range forks {
		requests.Go(func() { s.want(200, "", fmt.Sprintf(`POST %s/fork {"targetName": %q}`, from, name)) })
		<-starting
	}
	s.want(409, "already exists", `POST /snapshots/one/fork {"targetName": "b"}`)
	s.want(200, "", "DELETE /sandboxes/a")
	if _, err := s.snapshots.Records.MarkDeleted(t.Context(), "w", "one+"+strings.TrimSuffix(s.state, "-1")); err != nil {
		t.Error(err)
	}
	s.stop()
	s.host.starting = nil
	s.start(s.host)
	requests.Wait()
	for name := range forks {
		s.wantLoaded(name)
	}
	s.wantNothingSaved()
}
