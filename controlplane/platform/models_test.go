package platform

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/testing/fakemodel"
)

// modelSite is replicas of a control plane, without reconcilers, and a provider.
type modelSite struct {
	*testing.T
	provider          fakemodel.Provider
	endpoint          string
	config            Config
	p                 *Platform
	api, gateway, key string
}

func (s *modelSite) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *modelSite) serve(h http.Handler) string {
	server := httptest.NewServer(h)
	s.Cleanup(server.Close)
	return server.URL
}

func newModelSite(t *testing.T) *modelSite {
	s := &modelSite{T: t, key: key}
	s.endpoint = s.serve(&s.provider)
	regions, err := region.Parse("local,paris")
	s.must(err)
	regions, err = regions.WithLocations("local=na/us, Paris=EU/FR")
	s.must(err)
	records := kernel.NewMemory()
	directory, err := identity.Open(t.Context(), records)
	s.must(err)
	s.must(directory.Grant(t.Context(), "w", "ann@example.org", key))
	s.config = Config{
		Records: records, Directory: directory, Workspace: "w", Regions: regions, Log: slog.New(slog.DiscardHandler), SecretKey: "k", WorkloadLogs: t.TempDir(),
		AllowCallbacks: []netip.AddrPort{netip.MustParseAddrPort(strings.TrimPrefix(s.endpoint, "http://"))},
	}
	s.addReplica()
	s.want(`200 "apiKey":"********"`, "POST", "/integrations/connections",
		`{"metadata":{"name":"c"},"spec":{"integration":"OpenAI","config":{"endpoint":%q},"secret":{"API_KEY":"%s\n"}}}`, s.endpoint, fakemodel.Key)
	return s
}

// addReplica directs further requests to a new process.
func (s *modelSite) addReplica() {
	var err error
	s.config.TelemetryDir = s.TempDir()
	s.p, err = New(s.config, func(Host) (node.Agent, error) { return &host{}, nil })
	s.must(err)
	s.api, s.gateway = s.serve(s.p.api)+"/v0", s.serve(s.p.front)
}

func (s *modelSite) send(method, path, body string) string {
	base := s.api
	if strings.HasPrefix(path, "/w/") {
		base = s.gateway
	}
	status, text := requestAs(s.T, s.key, method, base+path, body)
	return fmt.Sprint(status, " ", text)
}

// want takes a status and a part of the body.
func (s *modelSite) want(want, method, path, format string, args ...any) {
	s.Helper()
	status, part, _ := strings.Cut(want, " ")
	if got := s.send(method, path, fmt.Sprintf(format, args...)); !strings.HasPrefix(got, status) ||
		!strings.Contains(got, part) || strings.Contains(got, fakemodel.Key) {
		s.Errorf("%s %s: want %s, got %s", method, path, want, got)
	}
}

// await is for what is recorded after a response has been sent.
func (s *modelSite) await(part, path string) {
	s.Helper()
	for start := time.Now(); !strings.Contains(s.send("GET", path, ""), part); time.Sleep(5 * time.Millisecond) {
		if time.Since(start) > 30*time.Second {
			s.Fatalf("want %s in %s", part, s.send("GET", path, ""))
		}
	}
}

func (s *modelSite) model(name, model, more string) {
	s.Helper()
	s.want("200 DEPLOYED", "POST", "/models", `{"metadata":{"name":%q},"spec":{"integrationConnections":["c"],"runtime":{"model":%q}%s}}`, name, model, more)
}

func (s *modelSite) limit(name string, total int) {
	s.Helper()
	s.want("200", "POST", "/policies",
		`{"metadata":{"name":%q},"spec":{"type":"maxToken","maxTokens":{"granularity":"month","step":1200,"total":%d}}}`, name, total)
}

func (s *modelSite) memberKey() string {
	var account, reply struct {
		ClientID string `json:"client_id"`
		APIKey   string
	}
	s.must(json.Unmarshal([]byte(s.send("POST", "/service_accounts", `{"name":"member"}`)[4:]), &account))
	s.must(json.Unmarshal([]byte(s.send("POST", "/service_accounts/"+account.ClientID+"/api_keys", `{"name":"k"}`)[4:]), &reply))
	return reply.APIKey
}

func TestConnections(t *testing.T) {
	s := newModelSite(t)
	const all, one = "/integrations/connections", "/integrations/connections/c"
	other := s.serve(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("reached a server that is not allowed") }))
	s.want("400 local or private", "POST", all, `{"metadata":{"name":"d"},"spec":{"integration":"openai","config":{"endpoint":%q}}}`, other)
	s.want("200", "POST", all, `{"metadata":{"name":"d"},"spec":{"integration":"openai","config":{"endpoint":%q}}}`,
		strings.Replace(other, "127.0.0.1", "localhost", 1))
	s.want("502 local or private", "GET", all+"/d/models", "")
	s.want("400 set spec.secret.apiKey", "POST", all, `{"metadata":{"name":"e"},"spec":{"integration":"anthropic"}}`)
	s.want("400 this integration takes: apiKey", "POST", all, `{"metadata":{"name":"e"},"spec":{"integration":"xai","secret":{"password":"x"}}}`)
	s.want("400 send the value of spec.secret.apiKey", "PUT", one, `{"spec":{"config":{"endpoint":"https://other.test"}}}`)
	s.want("200", "PUT", one, "%s", s.send("GET", one, "")[4:]) // with the mask
	s.want(`200 "id":"large"`, "GET", one+"/models", "")
	stored, err := s.config.Records.Get(t.Context(), "connection/w/c")
	if err != nil || strings.Contains(string(stored.Value), fakemodel.Key) {
		t.Errorf("%s, %v", stored.Value, err)
	}

	s.want("200", "POST", all, `{"metadata":{"name":"maps"},"spec":{"integration":"google-maps","secret":{"apiKey":"x"}}}`)
	const function = `{"metadata":{"name":"f"},"spec":{"type":"mcp","integrationConnections":[%q],"runtime":{"type":"mcp",%s}}}`
	s.key = s.memberKey()
	for _, route := range [][2]string{
		{"GET", all},
		{"POST", all},
		{"GET", one},
		{"PUT", one},
		{"DELETE", one},
		{"POST", "/policies"},
		{"PUT", "/policies/p"},
		{"DELETE", "/policies/p"},
	} {
		s.want("403 only administrators", route[0], route[1], "{}")
	}
	s.want("200", "GET", "/policies", "")
	s.model("m", "small", "")
	s.want("403 only administrators", "POST", "/functions", function, "maps", `"image":"blaxel/base-image"`)
	s.want("403 only administrators", "POST", "/functions", function, "maps", `"envs":[{"name":"NODE_OPTIONS","value":"x"}]`)
	s.want("403 only administrators", "POST", "/functions", function, "c", `"image":"blaxel/sequential-thinking"`)
	s.want("501 image builds", "POST", "/functions", function, "maps", `"memory":512`) // admitted, but this host cannot build
	s.key = key
	s.want("400 needs a connection to slack", "POST", "/functions", function, "maps", `"image":"blaxel/slack"`)
	s.want("200", "POST", "/functions", function, "maps", `"image":"blaxel/base-image"`)
	s.want("409 functions/f", "DELETE", all+"/maps", "")
	s.want("409 models/m", "DELETE", one, "")
	s.want("200", "DELETE", "/models/m", "")
	s.want("200", "DELETE", one, "")
}

func TestModelGateway(t *testing.T) {
	s := newModelSite(t)
	s.model("m", "small", "")
	s.want(`200 "model":"small"`, "POST", "/w/models/m/v1/chat/completions", `{"model":"large"}`)
	s.want("200 [DONE]", "POST", "/w/models/m", `{"inputs":"hi","stream":true}`)
	if seen := fmt.Sprint(s.provider.Header.Load()); strings.Contains(seen, key) || strings.Contains(seen, "Blaxel") {
		t.Errorf("the provider saw %s", seen)
	}
	s.want("403 not an inference request", "GET", "/w/models/m/v1/files", "")
	s.want("413 32 MiB", "POST", "/w/models/m", "%s", strings.Repeat(" ", 32<<20+1))
	s.want("404 WORKLOAD_NOT_FOUND", "POST", "/w/models/none", "{}")
	s.await(`"requests":4,"errors":2,`, "/observability/metrics")
	s.want(`200 "inputTokens":24,"outputTokens":16,`, "GET", "/observability/metrics?resourceType=models&workloadId=m", "")
	s.want("200 12 input and 8 output tokens", "GET", "/observability/log-records", "")
	if got := s.send("GET", "/observability/traces", ""); strings.Contains(got, "none") {
		t.Errorf("a model that does not exist was recorded: %s", got)
	}

	s.model("down", "status-529", "")
	s.model("invalid", "status-400", `,"fallbacks":["m"]`)
	s.model("busy", "status-429", `,"fallbacks":["down","m"]`)
	s.model("hopeless", "status-500", `,"fallbacks":["down"]`)
	s.model("slow", "stall", `,"timeout":1,"fallbacks":["m"]`)
	s.want("400 status 400 for key ********", "POST", "/w/models/invalid", "{}")
	s.want("200 Hello world", "POST", "/w/models/busy", "{}")
	s.want("500 status 500", "POST", "/w/models/hopeless", "{}")
	s.want("200 Hello world", "POST", "/w/models/slow", "{}")
	s.want("409 fallback", "DELETE", "/models/m", "")
	s.want("200 DEACTIVATED", "PUT", "/models/m", `{"spec":{"enabled":false}}`)
	s.want("404 is disabled", "POST", "/w/models/m", "{}")
	s.key = "wrong"
	s.want("401", "POST", "/w/models/busy", "{}")
}

func TestUnfinishedStreamsAreCounted(t *testing.T) {
	s := newModelSite(t)
	s.limit("p", 1000)
	for _, name := range []string{"stall", "cut"} {
		s.model(name, name, `,"policies":["p"]`)
		ctx, hangUp := context.WithCancel(t.Context())
		req, err := http.NewRequestWithContext(ctx, "POST", s.gateway+"/w/models/"+name, strings.NewReader(`{"stream":true,"inputs":"a long prompt"}`))
		s.must(err)
		req.Header.Set("X-Api-Key", key)
		res, err := http.DefaultClient.Do(req)
		s.must(err)
		if first, err := bufio.NewReader(res.Body).ReadString('\n'); !strings.Contains(first, "Hello") || res.Header.Get("Set-Cookie") != "" {
			t.Errorf("%q, %v, %v", first, res.Header, err)
		}
		if name == "stall" {
			hangUp()
		}
		if _, err := io.ReadAll(res.Body); err == nil {
			t.Errorf("%s: the response ended normally", name)
		}
		hangUp()
		s.await(`{"name":"`+name+`","tokens":{"input":10,"output":2,"total":12,"reserved":0`, "/policies/p/usages")
	}
}

func TestTokenLimitAcrossReplicas(t *testing.T) {
	s := newModelSite(t)
	s.limit("p", 190)
	s.model("spare", "small", "")
	s.model("m", "small", `,"policies":["p"],"fallbacks":["spare"]`)
	var requests sync.WaitGroup
	for range 3 {
		s.addReplica()
		url := s.gateway + "/w/models/m"
		for i := range 20 {
			requests.Go(func() {
				status, body := request(t, "POST", url, fmt.Sprintf(`{"stream":%t,"max_tokens":30}`, i%2 == 0))
				if status != 200 && (status != 429 || !strings.Contains(body, "POLICY_VIOLATION")) {
					t.Error(status, body)
				}
			})
		}
	}
	requests.Wait()
	if n := s.provider.Requests.Load(); n != 10 {
		t.Errorf("the provider got %d requests of 20 tokens", n)
	}
	s.addReplica()
	s.want("429 token limit of policy p", "POST", "/w/models/m", "{}")
	s.want(`200 "total":200,"reserved":0,"exceeded":true`, "GET", "/policies/p/usages", "")
	s.want("409 attached to models/m", "DELETE", "/policies/p", "")
	s.want("200", "PUT", "/policies/p", `{"spec":{"type":"maxToken","maxTokens":{"granularity":"Months","step":1200,"total":201}}}`)
	s.want("200", "POST", "/w/models/m", "{}")
	s.want("429", "POST", "/w/models/m", "{}")
}

func TestWorkloadsCallModelsUnderTheirOwnPolicies(t *testing.T) {
	s := newModelSite(t)
	s.limit("p", 30)
	s.model("m", "small", "")
	for _, kind := range []string{"agent", "function", "job", "sandbox"} {
		s.key = key
		if kind != "sandbox" {
			s.want(`200 "policies":["p"]`, "POST", "/"+kind+"s", `{"metadata":{"name":"a"},"spec":{"policies":["p"],"runtime":{"image":"blaxel/base-image"}}}`)
		}
		id := s.actAs(kind)
		if kind == "sandbox" {
			s.want("403 needs an API key", "POST", "/w/models/m", "{}")
			continue
		}
		s.want("200", "GET", "/models/m", "")
		s.want("200", "POST", "/w/models/m", "{}")
		s.want("200", "POST", "/w/models/m", "{}")
		s.want("429 "+id.Place()+" has reached", "POST", "/w/models/m", "{}")
	}
}

func TestPlacement(t *testing.T) {
	s := newModelSite(t)
	const policy, workload = `{"metadata":{"name":%q},"spec":%s}`, `{"metadata":{"name":"a"},"spec":{%s,"runtime":{"image":"blaxel/base-image"}}}`
	s.want("200", "POST", "/policies", policy, "eu", `{"type":"location","locations":[{"type":"continent","name":"EU"}]}`)
	s.want("200", "POST", "/policies", policy, "t4", `{"type":"flavor","flavors":[{"type":"gpu","name":"t4"}]}`)
	s.want("200", "POST", "/policies", policy, "models", `{"type":"flavor","flavors":[{"type":"cpu","name":"cpu"}],"resourceTypes":["model"]}`)
	s.want("400 two-letter code", "POST", "/policies", policy, "x", `{"type":"location","locations":[{"type":"country","name":"Narnia"}]}`)
	s.want("400 needs spec.maxTokens", "POST", "/policies", policy, "x", `{"type":"maxToken"}`)
	s.want("501 ratioInputOverOutput", "POST", "/policies", policy, "x", `{"type":"maxToken","maxTokens":{"ratioInputOverOutput":2}}`)
	s.want(`200 "continent":"eu","country":"fr"`, "GET", "/locations", "")
	for _, path := range []string{"/agents", "/functions", "/jobs"} {
		s.want("400 not found", "POST", path, workload, `"policies":["none"]`)
		s.want("400 applies only to: model", "POST", path, workload, `"policies":["models"]`)
		s.want("400 flavor policies", "POST", path, workload, `"policies":["eu","t4"]`)
		s.want("400 exclude region local", "POST", path, workload, `"policies":["eu"],"region":"local"`)
		s.want(`200 "region":"paris"`, "POST", path, workload, `"policies":["eu"]`)
		s.want(`200 "policies":["eu"]`, "PUT", path+"/a", workload, `"enabled":true`)
	}
	s.want(`200 "usage":{"agents":1,"functions":1,"jobs":1,"models":0}`, "GET", "/policies/eu", "")
	s.want("409 detach the policy", "PUT", "/policies/eu", policy, "eu", `{"type":"location","locations":[{"type":"country","name":"us"}]}`)
}

// actAs sends further requests with the identity of a new instance of workload a.
func (s *modelSite) actAs(kind string) workload.Identity {
	id := workload.Identity{ID: kind, Workspace: "w", Kind: kind, Name: "a"}
	s.must(s.p.runner.Records.Create(s.Context(), &kernel.Resource[workload.Spec, struct{}]{
		Workspace: "all", Name: id.ID, Spec: workload.Spec{Identity: id},
	}))
	var err error
	s.key, err = s.config.Directory.WorkloadToken(identity.WorkloadIdentity{ID: id.ID, Workspace: "w", Place: id.Place(), Name: "a"}, "", time.Hour)
	s.must(err)
	return id
}

func TestWorkloadsCallEachOther(t *testing.T) {
	s := newModelSite(t)
	for _, path := range []string{"/agents", "/functions", "/jobs"} {
		s.want("200", "POST", path, `{"metadata":{"name":"b"},"spec":{"runtime":{"image":"blaxel/base-image"}}}`)
	}
	for _, kind := range []string{"agent", "function", "job", "sandbox"} {
		s.actAs(kind)
		for request, want := range map[string]string{
			"GET /agents/b": "200", "GET /functions/b": "200", "GET /jobs/b/executions": "200", "POST /w/jobs/b/executions": "200",
			"POST /w/agents/none": "404 WORKLOAD_NOT_FOUND", "POST /w/functions/none/mcp": "404 WORKLOAD_NOT_FOUND",
			"POST /w/sandboxes/b/process": "403", "PUT /agents/b": "403", "DELETE /jobs/b": "403", "GET /agents/b?workspace=other": "403",
		} {
			if kind == "sandbox" {
				want = "403"
			}
			method, path, _ := strings.Cut(request, " ")
			s.want(want, method, path, "{}")
		}
		s.want("403 API key", "POST", "/jobs/b/executions", `{"env":{"A":"1"}}`)
	}
}

func TestAdvisorIsTheConfiguredModel(t *testing.T) {
	s := newModelSite(t)
	s.model("m", "small", "")
	const body = `{"tools":[{"type":"advisor_20260301","model":%q}]}`
	s.want("200", "POST", "/w/models/m/v1/messages", body, "small")
	s.want("403 allPaths", "POST", "/w/models/m/v1/messages", body, "large")
}

func TestTriggerPathsBelowTheWorkspace(t *testing.T) {
	s := newModelSite(t)
	const body = `{"metadata":{"name":%q},"spec":{"runtime":{"image":"blaxel/base-image"},"triggers":[{"type":"http","configuration":{"path":%q}}]}}`
	want := func(path, want string) {
		t.Helper()
		if got, err := s.p.served[1].Alias(t.Context(), "w", path); got != want || err != nil {
			t.Errorf("%s leads to %q, want %q: %v", path, got, want, err)
		}
	}
	s.want(`200 "path":"webhook"`, "POST", "/agents", body, "a", "/webhook")
	s.want(`200 "path":"webhook"`, "PUT", "/agents/a", body, "a", "webhook")
	s.want("400 overlaps one of agent a", "POST", "/functions", body, "f", "webhook/f")
	s.want("400 belongs to other", "POST", "/agents", body, "b", "agents/a/b")
	s.want("404 ROUTE_NOT_FOUND", "POST", "/w/webhooks", "")
	s.want("200", "POST", "/functions", body, "my-mcp-server", "functions/my-mcp")
	want("functions/my-mcp/mcp", "my-mcp-server")
	s.want("200", "POST", "/functions", body, "my-mcp", "/")
	want("functions/my-mcp/mcp", "")
}
