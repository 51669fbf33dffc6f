package platform

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/servertest"
	"agentdrive/volumes"
)

// servingHost is a host whose workloads listen at once, and that records network rules.
type servingHost struct {
	host
	rules   sync.Map // sandbox name to *node.Egress
	printed sync.Map // IDs of instances whose one line of output was read
}

func (h *servingHost) Start(ctx context.Context, s node.Spec) (node.State, error) {
	h.rules.Store(s.Name, s.Egress)
	return h.host.Start(ctx, s)
}

func (h *servingHost) SetEgress(id string, rules *node.Egress) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.rules.Store(h.runs[id].Name, rules)
	return nil
}

func (h *servingHost) ServeSandbox(id string, w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/entrypoint/output" {
		if _, again := h.printed.LoadOrStore(id, true); !again {
			fmt.Fprintln(w, "stdout:hello")
		}
		<-r.Context().Done()
		return
	}
	fmt.Fprint(w, `{"started": true, "ports": [1338]}`)
}

// fullSite is a running control plane with every kind of resource.
type fullSite struct {
	*testing.T
	p      *Platform
	host   *servingHost
	resign func()
}

func newFullSite(t *testing.T) fullSite {
	s := fullSite{T: t, host: &servingHost{host: host{runs: map[string]node.Spec{}}}}
	regions, err := region.Parse("local")
	s.must(err)
	records := kernel.NewMemory()
	directory, err := identity.Open(t.Context(), records)
	s.must(err)
	s.must(directory.Grant(t.Context(), "w", "ann@example.org", key))
	clusterKey := trust.New()
	network := memnet.New()
	servertest.Serve(t, network.Host("meta"), "meta:1", [16]byte{1}, clusterKey)
	catalog, err := volumes.NewCatalog(volumes.Config{Servers: []string{"meta:1"}, Network: network.Host("plane"), Key: clusterKey})
	s.must(err)
	t.Cleanup(func() { catalog.Close() })
	drives := &cluster{drives: map[string]meta.DriveInfo{}}
	s.lead(Config{
		Records: records, Directory: directory, Drives: drives, Tokens: drives, Volumes: catalog, Workspace: "w", Regions: regions,
		Log: slog.New(slog.DiscardHandler), SecretKey: "k", PreviewDomains: []string{"preview.localhost"},
		GatewayURL: "http://gateway.localhost", MirrorLogs: true,
		Feed: func(ctx context.Context, call meta.FeedCall) (meta.FeedReply, error) {
			time.Sleep(10 * time.Millisecond)
			return meta.FeedReply{}, ctx.Err()
		},
	})
	return s
}

// lead starts a leader with empty directories.
func (s *fullSite) lead(c Config) {
	c.WorkloadLogs = s.TempDir()
	p, err := New(c, func(Host) (node.Agent, error) { return replicaHost{s.host, s.TempDir()}, nil })
	s.must(err)
	ctx, cancel := context.WithCancel(s.Context())
	ended := make(chan error, 1)
	go func() { ended <- p.Run(ctx, Listeners{}) }()
	s.p, s.resign = p, sync.OnceFunc(func() {
		cancel()
		s.must(<-ended)
	})
	s.Cleanup(s.resign)
}

func (s fullSite) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s fullSite) run(name string, test func(fullSite)) {
	s.Run(name, func(t *testing.T) { test(fullSite{t, s.p, s.host, s.resign}) })
}

// document is a decoded JSON object.
type document = map[string]any

// child returns the object at a path such as "spec.runtime".
func child(d document, path string) document {
	for name := range strings.SplitSeq(path, ".") {
		d, _ = d[name].(document)
	}
	return d
}

func (s fullSite) decode(text string) (d document) {
	s.Helper()
	s.must(json.Unmarshal([]byte(text), &d))
	return d
}

func (s fullSite) encode(d document) string {
	text, err := json.Marshal(d)
	s.must(err)
	return string(text)
}

func (s fullSite) try(method, path, body string) *httptest.ResponseRecorder {
	req, w := httptest.NewRequestWithContext(s.Context(), method, "/v0"+path, strings.NewReader(body)), httptest.NewRecorder()
	req.Header.Set("Authorization", "Bearer "+key)
	s.p.afterLogs(s.p.api).ServeHTTP(w, req)
	return w
}

func (s fullSite) do(method, path, body string) document {
	s.Helper()
	w := s.try(method, path, body)
	if w.Code != http.StatusOK {
		s.Fatalf("%s %s %s: %s", method, path, body, w.Body)
	}
	return s.decode(w.Body.String())
}

// get waits for the end of a deployment.
func (s fullSite) get(path string) document {
	s.Helper()
	for start := time.Now(); ; time.Sleep(5 * time.Millisecond) {
		switch d := s.do("GET", path, ""); {
		case d["status"] == "FAILED", time.Since(start) > time.Minute:
			s.Fatalf("%s is not deployed: %v", path, d)
		case d["status"] != "DEPLOYING":
			return d
		}
	}
}

func (s fullSite) put(path string, d document) {
	s.Helper()
	s.do("PUT", path, s.encode(d))
}

// rules describes the network rules that the host enforces for a sandbox, with their secrets.
func (s fullSite) rules(name string) string {
	rules, _ := s.host.rules.Load(name)
	return fmt.Sprint(rules)
}
