package platform

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/meta"
)

// host is a node.Agent that mounts a drive when a request asks for one.
type host struct {
	granter   node.Granter
	isolation node.Isolation

	mu   sync.Mutex // guards runs
	runs map[string]node.Spec
}

func (h *host) Start(_ context.Context, s node.Spec) (node.State, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.runs[s.ID] = s
	return node.State{ID: s.ID, Phase: node.Running, Isolation: h.isolation}, nil
}

func (h *host) Suspend(ctx context.Context, id string) error { return h.Delete(ctx, id) }

func (h *host) Delete(_ context.Context, id string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.runs, id)
	return nil
}

func (h *host) List(context.Context) ([]node.State, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var list []node.State
	for id := range h.runs {
		list = append(list, node.State{ID: id, Phase: node.Running})
	}
	return list, nil
}

func (h *host) Health(context.Context, string) (node.Health, error) { return node.Health{}, nil }

func (h *host) Images(context.Context) ([]node.Image, error) {
	return []node.Image{{Reference: "blaxel/base-image:latest"}}, nil
}

func (h *host) ServeSandbox(id string, w http.ResponseWriter, r *http.Request) {
	h.mu.Lock()
	spec := h.runs[id]
	h.mu.Unlock()
	g, err := h.granter.Grant(r.Context(), spec, node.DriveMount{Drive: strings.Trim(r.URL.Path, "/"), DrivePath: "/"})
	fmt.Fprintf(w, "%s %s %v", spec.Name, g.Token, errs.KindOf(err))
}

// cluster is a drive.Cluster, and gives tokens for its drives.
type cluster struct {
	mu     sync.Mutex // guards drives
	drives map[string]meta.DriveInfo
}

func (c *cluster) Find(_ context.Context, name string) (meta.DriveInfo, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d, ok := c.drives[name]; ok {
		return d, nil
	}
	return meta.DriveInfo{}, errs.E("", errs.NotExist, name, nil)
}

func (c *cluster) Ensure(_ context.Context, name string) (meta.DriveInfo, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.drives[name]; !ok {
		c.drives[name] = meta.DriveInfo{ID: meta.DriveID(len(c.drives) + 1), Name: name, Group: 1}
	}
	return c.drives[name], nil
}

func (c *cluster) List(context.Context) ([]meta.DriveInfo, error) { return nil, nil }
func (c *cluster) Delete(context.Context, string) error           { return nil }

func (c *cluster) Issue(d meta.DriveInfo, _ string, _ meta.MountMode, _ string) (string, error) {
	return "token-of-" + d.Name, nil
}
func (c *cluster) Revoke(context.Context, meta.DriveInfo, string) error { return nil }

const key = "a-key-for-this-test-alone"

// request sends JSON with the development key and returns status and body.
func request(t *testing.T, method, url, body string) (int, string) {
	t.Helper()
	return requestAs(t, key, method, url, body)
}

func requestAs(t *testing.T, token, method, url, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+token)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(b)
}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// start runs a platform until the end of the test and returns the URL of its API.
func start(t *testing.T) (p *Platform, h *host, base string) {
	regions, err := region.Parse(region.Default)
	if err != nil {
		t.Fatal(err)
	}
	h = &host{runs: map[string]node.Spec{}}
	c := &cluster{drives: map[string]meta.DriveInfo{}}
	records := kernel.NewMemory()
	directory, err := identity.Open(t.Context(), records)
	if err != nil {
		t.Fatal(err)
	}
	if err := directory.Grant(t.Context(), "w", "ann@example.org", key); err != nil {
		t.Fatal(err)
	}
	apiOn, gatewayOn := listen(t), listen(t)
	p, err = New(Config{
		Records: records, Directory: directory, Drives: c, Tokens: c, Workspace: "w", Regions: regions,
		Gateway: gatewayOn.Addr().String(), Log: slog.New(slog.DiscardHandler), Metrics: obs.NewRegistry(),
	}, func(g Host) (node.Agent, error) {
		h.granter = g
		return h, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- p.Run(ctx, Listeners{API: []net.Listener{apiOn}, Gateway: []net.Listener{gatewayOn}}) }()
	t.Cleanup(func() {
		http.DefaultClient.CloseIdleConnections()
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})

	return p, h, "http://" + apiOn.Addr().String() + "/v0"
}

func TestASandboxAndItsDrive(t *testing.T) {
	p, h, base := start(t)
	ctx := t.Context()
	if status, body := request(t, http.MethodPost, base+"/drives", `{"metadata":{"name":"d1"}}`); status != 200 {
		t.Fatal(body)
	}
	status, body := request(t, http.MethodPost, base+"/sandboxes", `{"metadata":{"name":"s1"}}`)
	var made struct{ Metadata struct{ URL string } }
	if err := json.Unmarshal([]byte(body), &made); err != nil || status != 200 {
		t.Fatal(err, body)
	}
	if _, body := request(t, http.MethodGet, made.Metadata.URL+"/d1", ""); body != "s1 token-of-d1 other" {
		t.Errorf("the sandbox says %q", body)
	}
	if _, body := request(t, http.MethodGet, made.Metadata.URL+"/d2", ""); !strings.HasSuffix(body, "not_exist") {
		t.Errorf("the sandbox says %q", body)
	}

	// As `down` does, and then somebody changes his mind.
	if err := p.Empty(ctx); err != nil || len(h.runs) != 0 {
		t.Fatal(err, h.runs)
	}
	p.Resume()
	end := time.Now().Add(30 * time.Second)
	for {
		running, err := p.Running(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if len(running) == 1 && running[0].Sandbox.Name == "s1" {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("not made anew: %+v", running)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// A program in a sandbox is known to the platform by what its environment has, uses
// what its workspace lets it, and manages nothing.
func TestProgramsInASandbox(t *testing.T) {
	_, h, base := start(t)
	var url string
	for _, name := range []string{"s1", "s2"} {
		status, body := request(t, http.MethodPost, base+"/sandboxes", `{"metadata":{"name":"`+name+`"}}`)
		var made struct{ Metadata struct{ URL string } }
		if err := json.Unmarshal([]byte(body), &made); err != nil || status != 200 {
			t.Fatal(err, body)
		}
		url, _ = strings.CutSuffix(made.Metadata.URL, name)
	}
	env := map[string]string{}
	h.mu.Lock()
	for _, spec := range h.runs {
		for _, e := range spec.Env {
			if spec.Name == "s1" {
				env[e.Name] = e.Value
			}
		}
	}
	h.mu.Unlock()
	if env["BL_API_URL"] != "http://"+node.InsideAPI+"/v0" || env["BL_NAME"] != "s1" || env["BL_WORKSPACE"] != "w" {
		t.Errorf("environment: %v", env)
	}
	id, secret, _ := strings.Cut(decode(t, env["BL_CLIENT_CREDENTIALS"]), ":")
	_, body := requestAs(t, "", http.MethodPost, base+"/oauth/token",
		fmt.Sprintf(`{"grant_type":"client_credentials","client_id":%q,"client_secret":%q}`, id, secret))
	var login struct {
		Token string `json:"access_token"`
	}
	if err := json.Unmarshal([]byte(body), &login); err != nil || login.Token == "" {
		t.Fatal(err, body)
	}
	for _, c := range []struct {
		method, url, body string
		status            int
	}{
		{"POST", base + "/drives", `{"metadata":{"name":"d1"}}`, 200},
		{"GET", base + "/drives/d1", "", 200},
		{"GET", base + "/sandboxes/s1", "", 200},
		{"GET", url + "s1/d1", "", 200},
		{"GET", url + "s2/d1", "", 403},
		{"GET", base + "/sandboxes/s2", "", 403},
		{"GET", base + "/sandboxes", "", 403},
		{"PUT", base + "/sandboxes/s1", `{"metadata":{"labels":{"team":"red"}}}`, 403},
		{"POST", base + "/sandboxes", `{"metadata":{"name":"s3"}}`, 403},
		{"PUT", base + "/drives/d1", `{"metadata":{},"spec":{"permissions":[]}}`, 403},
		{"DELETE", base + "/drives/d1", "", 403},
		{"GET", base + "/service_accounts", "", 403},
	} {
		if status, body := requestAs(t, login.Token, c.method, c.url, c.body); status != c.status {
			t.Errorf("%s %s: %d, not %d: %s", c.method, c.url, status, c.status, body)
		}
	}
	if status, body := request(t, http.MethodDelete, base+"/sandboxes/s1", ""); status != 200 {
		t.Fatal(body)
	}
	for _, token := range []string{login.Token, secret} {
		if status, body := requestAs(t, token, http.MethodGet, base+"/drives", ""); status != 401 {
			t.Errorf("after the end of the sandbox: %d %s", status, body)
		}
	}
}

func decode(t *testing.T, text string) string {
	t.Helper()
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestGatewayURL(t *testing.T) {
	for _, c := range []struct{ gateway, url, base, want string }{
		{"127.0.0.1:7401", "", "http://127.0.0.1:7400", "http://127.0.0.1:7401"},
		{"0.0.0.0:7401", "", "http://lab:7400", "http://lab:7401"},
		{"127.0.0.1:7401", "https://run.example.org/x", "https://api.example.org", "https://run.example.org/x"},
		{"127.0.0.1:7401", "https://run.example.org", "http://" + node.InsideAPI, "http://" + node.InsideGateway},
	} {
		p := &Platform{Config: Config{Gateway: c.gateway, GatewayURL: c.url}}
		if got := p.gatewayURL(c.base); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
