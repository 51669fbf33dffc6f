package serving

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// fakeBackend takes a second to start, stop or respond. An instance responds with
// the name of its image; the image "bad" exits.
type fakeBackend struct {
	t       *testing.T
	mu      sync.Mutex
	running map[string]workload.Spec
}

func (b *fakeBackend) find(id string) (s workload.Spec, total int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.running[id], len(b.running)
}

func (b *fakeBackend) Start(ctx context.Context, s workload.Spec) error {
	b.mu.Lock()
	b.running[s.ID] = s
	if len(s.Volumes) > 0 && len(b.running) > 1 {
		b.t.Error("two instances have the volume")
	}
	b.mu.Unlock()
	_ = retry.Sleep(ctx, time.Second)
	return ctx.Err()
}

func (b *fakeBackend) Status(_ context.Context, id string) (node.CommandStatus, error) {
	s, _ := b.find(id)
	if s.ID == "" {
		return node.CommandStatus{}, errs.E("", errs.NotExist, "lost", nil)
	}
	return node.CommandStatus{Exited: s.Image == "bad", Ports: []int{defaultPort}}, nil
}

func (b *fakeBackend) Logs(context.Context, string, func(string)) error { return nil }

func (b *fakeBackend) Proxy(id string, _ int, w http.ResponseWriter, r *http.Request) {
	time.Sleep(time.Second)
	if r.URL.Path == "/slow" && retry.Sleep(r.Context(), time.Minute) != nil {
		http.Error(w, "not responding", http.StatusBadGateway)
		return
	}
	if r.URL.Path == "/abort" {
		panic(http.ErrAbortHandler)
	}
	s, _ := b.find(id)
	w.Header().Set(sessionHeader, "s.1")
	w.WriteHeader(http.StatusOK)
	if r.URL.Path == "/path" {
		fmt.Fprint(w, r.URL.Path)
	}
	fmt.Fprint(w, s.Image, r.Header.Get(sessionHeader))
}

func (b *fakeBackend) Stop(ctx context.Context, id string, _ time.Duration) error {
	b.mu.Lock()
	delete(b.running, id)
	b.mu.Unlock()
	_ = retry.Sleep(ctx, time.Second)
	return ctx.Err()
}

type noBuilds struct{ deploy.Builds }

func (noBuilds) Forget(context.Context, deploy.Target) error { return nil }

type fixture struct {
	*Service
	t       *testing.T
	backend *fakeBackend
	stop    func()
}

// scenario runs test on a fake clock, with an agent created from spec.
func scenario(t *testing.T, spec string, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, backend: &fakeBackend{t: t, running: map[string]workload.Spec{}}, stop: func() {}}
		records := kernel.NewMemory()
		regions, err := region.Parse("local")
		f.must(err)
		f.Service, err = New(Config{
			Kind: "agent", Builds: noBuilds{}, Records: records, Regions: regions, LogDir: t.TempDir(), Gateway: func(string) string { return "" },
			CheckVolume: func(context.Context, string, string, string, string) error { return nil },
			PinImage:    func(_ context.Context, _, ref string) (string, error) { return ref, nil },
			Runner: &workload.Runner{
				Backend: f.backend, Records: kernel.NewCollection[workload.Spec, struct{}](records, "instance"),
				Environment: func(workload.Identity) ([]node.Env, error) { return nil, nil },
			},
		})
		f.must(err)
		f.restart()
		defer func() { f.stop() }()
		_, err = f.create(t.Context(), f.request(spec))
		f.must(err)
		f.after(10*time.Second, deployed, 1)
		test(f)
		_, err = f.delete(t.Context(), f.request("{}"))
		f.must(err)
		if left, err := f.Runner.List(t.Context(), ""); len(left) > 0 || err != nil {
			t.Errorf("after deletion: %v, %v", left, err)
		}
	})
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) restart() {
	f.stop()
	ctx, cancel := context.WithCancel(f.t.Context())
	var run sync.WaitGroup
	run.Go(func() { f.Run(ctx) })
	f.stop = func() { cancel(); run.Wait() }
}

func (f *fixture) request(spec string) *api.Request {
	var in Deployment
	f.must(json.Unmarshal([]byte(`{"metadata":{"name":"a"},"spec":`+spec+`}`), &in))
	return &api.Request{Workspace: "w", Path: map[string]string{"name": "a"}, Body: &in}
}

func (f *fixture) put(format string, args ...any) {
	f.t.Helper()
	_, err := f.update(f.t.Context(), f.request(fmt.Sprintf(format, args...)))
	f.must(err)
}

func (f *fixture) after(d time.Duration, want string, instances int) *resource {
	f.t.Helper()
	time.Sleep(d)
	r, err := f.resources.Get(f.t.Context(), "w", "a")
	f.must(err)
	if _, n := f.backend.find(""); status(r) != want || n != instances {
		f.t.Errorf("%s with %d instances, want %s with %d; %v", status(r), n, want, instances, r.Events)
	}
	return r
}

func (f *fixture) call(session string) (*httptest.ResponseRecorder, error) {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil)
	r.Header = http.Header{"X-Blaxel-Subject-Id": {"user"}, sessionHeader: {session}}
	return w, f.Serve("w", "a", w, r)
}

// traffic sends ten requests from each client, and checks which images respond.
func (f *fixture) traffic(clients int, images ...string) {
	f.t.Helper()
	var all sync.WaitGroup
	var seen sync.Map
	for range clients {
		all.Go(func() {
			for range 10 {
				w, err := f.call("")
				seen.Store(w.Body.String(), err)
			}
		})
	}
	all.Wait()
	for _, image := range images {
		if _, ok := seen.LoadAndDelete(image); !ok {
			f.t.Errorf("no response from %s", image)
		}
	}
	for image, err := range seen.Range {
		f.t.Errorf("unexpected response %q, %v", image, err)
	}
}

const (
	plain      = `{"runtime":{"image":"v1","maxScale":3}}`
	withVolume = `{"runtime":{"image":"v1"},"volumes":[{"name":"v","mountPath":"/v"}]}`
	setImage   = `{"runtime":{"image":%q}}`
)

func TestScaling(t *testing.T) {
	scenario(t, plain, func(f *fixture) {
		f.after(idleTimeout+time.Minute, deployed, 0)
		f.traffic(100, "v1")
		f.after(0, deployed, 3)
		f.put(`{"runtime":{"minScale":2}}`)
		f.after(idleTimeout+time.Minute, deployed, 2)
		f.backend.mu.Lock()
		clear(f.backend.running)
		f.backend.mu.Unlock()
		f.after(20*time.Second, deployed, 2)
		f.put(`{"enabled":false}`)
		f.after(10*time.Second, deactivated, 0)
	})
}

func TestRolloutsDropNoRequest(t *testing.T) {
	for _, spec := range []string{plain, withVolume} {
		scenario(t, spec, func(f *fixture) {
			time.AfterFunc(1500*time.Millisecond, func() { f.put(setImage, "v2") })
			f.traffic(4, "v1", "v2")
			for range maxRevisions + 1 {
				f.put(setImage, "bad")
				f.traffic(4, "v2")
			}
			f.put(`{"revision":{"active":%q}}`, f.after(0, failed, 1).Status.Previous)
			f.after(10*time.Second, deployed, 1)
			f.traffic(1, "v1")
		})
	}
}

func TestRestartDuringRollout(t *testing.T) {
	for _, spec := range []string{plain, withVolume} {
		scenario(t, spec, func(f *fixture) {
			for d := time.Duration(0); d < 3*time.Second; d += 250 * time.Millisecond {
				f.put(setImage, d)
				time.Sleep(d)
				f.restart()
				f.after(10*time.Second, deployed, 1)
				f.traffic(1, d.String())
			}
		})
	}
}

func TestCanaryAndSessions(t *testing.T) {
	scenario(t, plain, func(f *fixture) {
		w, err := f.call("")
		f.must(err)
		session := w.Header().Get(sessionHeader)
		f.put(`{"runtime":{"image":"v2"},"revision":{"traffic":50}}`)
		canary := f.after(10*time.Second, deployed, 2).Status.Routing.Canary
		f.traffic(7, "v1", "v2")
		for range 20 {
			if w, err := f.call(session); w.Body.String() != "v1s.1" {
				f.t.Errorf("in the session: %q, %v", w.Body, err)
			}
		}
		f.put(`{"revision":{"active":%q}}`, canary)
		f.after(10*time.Second, deployed, 1)
		f.traffic(7, "v2")
		if _, err := f.call(session); !errs.Is(err, errs.NotExist) {
			f.t.Errorf("session of a stopped instance: %v", err)
		}
	})
}

func TestSecretsAndRefusals(t *testing.T) {
	scenario(t, withVolume, func(f *fixture) {
		f.put(`{"runtime":{"envs":[{"name":"KEY","value":"top-secret"}]}}`)
		before := f.after(10*time.Second, deployed, 1)
		shown, err := json.Marshal(f.render(f.request("{}"), before).Spec)
		f.must(err)
		if all := fmt.Sprint(before, string(shown)); strings.Contains(all, "top-secret") {
			f.t.Errorf("the secret is readable: %s", all)
		}
		f.put("%s", shown)
		for spec, want := range map[string]string{
			`{"runtime":{"maxScale":2}}`:                            "one instance",
			`{"runtime":{"image":"v2"},"revision":{"traffic":5}}`:   "share a volume",
			`{"revision":{"active":"typo"}}`:                        "no revision",
			`{"runtime":{"envs":[{"name":"PORT","value":"8080"}]}}`: "other than",
			`{"runtime":{"transport":"websocket"}}`:                 "not implemented",
			`{"drives":[{"name":"d"}]}`:                             "mountPath",
		} {
			if _, err := f.update(f.t.Context(), f.request(spec)); !strings.Contains(fmt.Sprint(err), want) {
				f.t.Errorf("%s: got %v, want %q", spec, err, want)
			}
		}
		if now := f.after(idleTimeout+time.Minute, deployed, 0); now.Status.Routing != before.Status.Routing {
			f.t.Error("an unchanged spec created a revision")
		}
		if holder, err := f.VolumeUser(f.t.Context(), "w", "v"); holder != "agent:a" {
			f.t.Errorf("at scale zero the volume is reserved by %q, %v", holder, err)
		}
	})
}
