package sandbox

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// host is a node.Agent whose sandboxes are entries in a map.
type host struct {
	mu     sync.Mutex // guards all
	runs   map[string]node.Spec
	states map[string]node.State
	starts int
	// suspended are those that ended and may come back.
	suspended map[string]bool
	kept      time.Time // until then a process keeps every sandbox
	mad       bool      // what sandboxes say of themselves cannot be read
	// starting is called, without mu, before a sandbox runs.
	starting func(ctx context.Context, s node.Spec) error
	// deleting is called, without mu, before a sandbox is deleted; set before use.
	deleting func()
}

func newHost() *host {
	return &host{runs: map[string]node.Spec{}, states: map[string]node.State{}, suspended: map[string]bool{}}
}

func (h *host) Start(ctx context.Context, s node.Spec) (node.State, error) {
	h.mu.Lock()
	starting := h.starting
	h.mu.Unlock()
	if starting != nil {
		if err := starting(ctx, s); err != nil {
			return node.State{}, err
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if st, ok := h.states[s.ID]; ok && st.Phase != node.Failed {
		return st, nil
	}
	h.starts++
	st := node.State{ID: s.ID, Phase: node.Running, Isolation: node.IsolationContainer, Started: time.Now()}
	h.runs[s.ID], h.states[s.ID] = s, st
	delete(h.suspended, s.Replaces)
	return st, nil
}

func (h *host) Suspend(_ context.Context, id string) error {
	h.end(id, true)
	return nil
}

func (h *host) Delete(_ context.Context, id string) error {
	if h.deleting != nil {
		h.deleting()
	}
	h.end(id, false)
	return nil
}

func (h *host) end(id string, remember bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, ran := h.runs[id]; ran && remember {
		h.suspended[id] = true
	} else if !remember {
		delete(h.suspended, id)
	}
	delete(h.runs, id)
	delete(h.states, id)
}

func (h *host) List(context.Context) ([]node.State, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var list []node.State
	for _, st := range h.states {
		list = append(list, st)
	}
	return list, nil
}

func (h *host) Health(_ context.Context, id string) (node.Health, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, ok := h.runs[id]; !ok {
		return node.Health{}, errs.E("", errs.NotExist, id, nil)
	}
	if h.mad {
		return node.Health{}, errs.E("", errs.Corrupt, id, nil)
	}
	return node.Health{Until: h.kept}, nil
}

func (h *host) Images(context.Context) ([]node.Image, error) {
	return []node.Image{{Reference: defaultImage}, {Reference: "py:3"}}, nil
}

func (h *host) ServeSandbox(id string, w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, id) }

// only returns the one sandbox that runs.
func (h *host) only(t *testing.T) node.Spec {
	t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.runs) != 1 {
		t.Fatalf("%d sandboxes run, not one: %v", len(h.runs), h.runs)
	}
	for _, s := range h.runs {
		return s
	}
	return node.Spec{}
}

func (h *host) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.runs)
}

// plane is a control plane that can be restarted.
type plane struct {
	*Service
	t       *testing.T
	records kernel.Records
	stop    func()
	// relabeled counts calls of Config.Relabeled.
	relabeled int
	catalog   *volumes.Catalog // of snapshots
}

func newPlane(t *testing.T, h *host) *plane {
	p := &plane{t: t, records: kernel.NewMemory()}
	p.start(h)
	t.Cleanup(func() { p.stop() })
	return p
}

func (p *plane) start(h node.Agent) {
	regions, err := region.Parse("local=us-was-1,lab")
	if err != nil {
		p.t.Fatal(err)
	}
	p.Service = New(Config{
		Resources: kernel.NewCollection[Stored, State](p.records, "sandbox"),
		Agent:     h, Regions: regions,
		Gateway: func(string) string { return "http://gw" },
		Environment: func(r Running) ([]node.Env, error) {
			return []node.Env{{Name: "BL_WORKSPACE", Value: r.Workspace}}, nil
		},
		Relabeled: func(context.Context, Running, map[string]string) error {
			p.relabeled++
			return nil
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	snapshots := NewSnapshots(p.Service, p.records, p.catalog, nil)
	loop := &kernel.Loop[Stored, State]{Resources: p.Resources, Reconciler: p.Service}
	var loops sync.WaitGroup
	loops.Go(func() { loop.Run(ctx) })
	loops.Go(func() {
		(&kernel.Loop[snapshotSpec, struct{}]{Resources: snapshots.Records, Reconciler: snapshots}).Run(ctx)
	})
	p.stop = func() { cancel(); loops.Wait() }
}

// restart ends the process and begins another on the same records.
func (p *plane) restart(h node.Agent) {
	p.stop()
	p.start(h)
}

func (p *plane) call(do func(context.Context, *api.Request) (any, error), name string, body *Sandbox, query string) (Sandbox, error) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	q, err := url.ParseQuery(query)
	if err != nil {
		p.t.Fatal(err)
	}
	out, err := do(ctx, &api.Request{
		Principal: identity.Principal{Kind: identity.User, ID: "u1", Name: "ann@x"}, Workspace: "ws",
		Path: map[string]string{"sandboxName": name}, Query: q, Body: body,
	})
	if err != nil {
		return Sandbox{}, err
	}
	return out.(Sandbox), nil
}

func (p *plane) make(body *Sandbox) Sandbox {
	p.t.Helper()
	out, err := p.call(p.create, "", body, "")
	if err != nil {
		p.t.Fatal(err)
	}
	return out
}

func (p *plane) see(name string) Sandbox {
	p.t.Helper()
	out, err := p.call(p.read, name, nil, "")
	if err != nil {
		p.t.Fatal(err)
	}
	return out
}

// until waits for something to become true.
func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(30 * time.Second)
	for !ok() {
		if time.Now().After(end) {
			t.Fatal("not in time: " + what)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func named(name string) *Sandbox {
	s := &Sandbox{}
	s.Metadata.Name = name
	return s
}

func kindOf(err error) errs.Kind { return errs.KindOf(err) }
