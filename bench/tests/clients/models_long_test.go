//go:build long

package clients

import (
	"archive/tar"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/fstest"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/fakemodel"
)

// outside is every service that TestModels needs: a model provider, a collector, an
// API with its OpenAPI document, and an npm registry.
type outside struct {
	url      string
	provider fakemodel.Provider
	exported sync.Map // request bodies, as keys
}

// mapsServer stands in for a package of the catalog. Its tool list shows its key.
const mapsServer = `#!/usr/bin/env node
require("readline").createInterface({ input: process.stdin }).on("line", (line) => {
  const { id, method, params } = JSON.parse(line);
  const result = method === "initialize"
    ? { protocolVersion: params.protocolVersion, capabilities: { tools: {} }, serverInfo: { name: "maps", version: "1" } }
    : { tools: [{ name: process.env.GOOGLE_MAPS_API_KEY, inputSchema: { type: "object" } }] };
  if (id !== undefined) console.log(JSON.stringify({ jsonrpc: "2.0", id, result }));
});`

func (o *outside) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	const maps = `"name": "@modelcontextprotocol/server-google-maps", "version": "0.6.2", "bin": {"mcp-server-google-maps": "index.js"}`
	switch r.URL.Path {
	case "/otlp/v1/traces", "/otlp/v1/logs":
		body, _ := io.ReadAll(r.Body)
		o.exported.Store(string(body), true)
	case "/openapi.json":
		fmt.Fprint(w,
			`{"servers": [{"url": "/api"}], "paths": {"/pets": {}}, "components": `+
				`{"securitySchemes": {"Key": {"type": "http", "scheme": "bearer"}}}}`)
	case "/api/pets":
		fmt.Fprintf(w, `{"authorized": %t}`, r.Header.Get("Authorization") == "Bearer pet-secret")
	case "/npm/@modelcontextprotocol/server-google-maps":
		fmt.Fprintf(w, `{"versions": {"0.6.2": {%s, "dist": {"tarball": "%s/npm/maps.tgz"}}}}`, maps, o.url)
	case "/npm/maps.tgz":
		archive := tar.NewWriter(w)
		_ = archive.AddFS(fstest.MapFS{"package/package.json": {Data: []byte("{" + maps + "}")}, "package/index.js": {Data: []byte(mapsServer)}})
		archive.Close()
	default:
		o.provider.ServeHTTP(w, r)
	}
}

// outsideAddress is private, so builds.json must allow it.
const outsideAddress = siteIP + ":8080"

func serveOutside(t *testing.T) *outside {
	l, err := net.Listen("tcp", outsideAddress)
	must(t, err)
	o := &outside{url: "http://" + outsideAddress}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: o}}
	server.Start()
	t.Cleanup(server.Close)
	return o
}

func (o *outside) connect(t *testing.T, c *cluster.Cluster) {
	for _, name := range []string{"openai", "anthropic"} {
		const create = `echo "$1" | "$0" connection create "$2" --integration "$2" --config endpoint="$3" --secret apiKey=- --data "$4"`
		must(t, exec.Command("sh", "-c", create, c.Bin(), fakemodel.Key, name, o.url, c.Data).Run())
	}
	do(t, c, "model", "create", "chat", "--connection", "openai", "--model", "small")
	do(t, c, "connection", "create", "collector", "--integration", "otlp", "--config", "endpoint="+o.url+"/otlp")
}

func TestModels(t *testing.T) {
	s := newBuildSite(t, `"concurrency": 1`)
	o := serveOutside(t)
	s.write(s.Data, map[string]string{"builds.json": fmt.Sprintf(`{"allow": [%q], "npm_registry": "%s/npm"}`, outsideAddress, o.url)})
	images(t, s.Bin(), s.Data)
	s.Up()
	s.WaitFor("healthy")
	o.connect(t, s.Cluster)
	t.Run("writer", func(t *testing.T) { writerExample(t, s.Cluster, o) })
	t.Run("catalog", func(t *testing.T) { catalogFunction(t, s.Cluster) })
	modelCases(t, s.Cluster, o)
}

func modelCases(t *testing.T, c *cluster.Cluster, o *outside) {
	t.Run("code-mode", func(t *testing.T) { codeMode(t, c, o) })
	t.Run("python", func(t *testing.T) {
		program := pythonWith(t, "testdata/models")
		must(t, exec.Command("cp", "testdata/python/cases.py", filepath.Dir(program[len(program)-1])).Run())
		cases(t, c, program)
	})
	t.Run("javascript", func(t *testing.T) { cases(t, c, withScript(javascript(t), "models.mjs")) })
}

func prints(t *testing.T, c *cluster.Cluster, want string, args ...string) {
	t.Helper()
	if got := strings.Join(strings.Fields(do(t, c, args...)), " "); !strings.Contains(got, want) {
		t.Errorf("%v: want %q in %s", args, want, got)
	}
}

// deployRemotely deploys as docs/examples/deploy-on-push.yml does.
func deployRemotely(t *testing.T, c *cluster.Cluster, project string) {
	t.Helper()
	env := read[map[string]string](t, c, "env")
	if r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, []string{"BL_API_KEY=" + env["BL_API_KEY"]},
		c.Bin(), "deploy", project, "--api-url", env["BL_API_URL"]); r.Code != 0 {
		t.Fatal(r)
	}
}

// writerExample follows the example in docs/guide/policies.md, with a window that cannot end during the test.
func writerExample(t *testing.T, c *cluster.Cluster, o *outside) {
	source := example(t, "../../../docs/examples/writer-agent", nil)
	do(t, c, "drive", "create", "stories")
	refuses(t, c, `policy "writer-budget" not found`, "deploy", source)
	do(t, c, "policy", "create", "writer-budget", "--total", "50", "--per", "month", "--step", "1200")
	deployRemotely(t, c, source)
	for range 3 { // of 20 tokens each
		prints(t, c, "Hello world", "run", "agent", "writer")
	}
	stopped := func() {
		t.Helper()
		if r := c.Run("run", "agent", "writer"); !strings.Contains(r.Stdout,
			"agents/writer has reached the token limit of policy writer-budget") || !strings.Contains(r.Stderr, "429") {
			t.Errorf("the policy did not stop the agent: %v", r)
		}
	}
	stopped()
	prints(t, c, "agents/writer 36 24 0 true", "policy", "usage", "writer-budget")
	prints(t, c, "models/chat 4 1 ", "usage", "--workload", "models")
	traces := read[[]struct{ TraceID string }](t, c, "trace", "list", "--workload", "agents/writer")
	if len(traces) != 4 {
		t.Fatalf("traces: %v", traces)
	}
	prints(t, c, "POST models/chat agents/writer has reached", "trace", "get", traces[0].TraceID)
	prints(t, c, "12 input and 8 output tokens", "trace", "get", traces[1].TraceID)
	c.Eventually("the collector to get the refusal", func() (found bool) {
		for body := range o.exported.Range {
			found = found || strings.Contains(body.(string), "writer-budget")
		}
		return found
	})

	pid := read[cluster.Status](t, c, "status").ControlPlane.Pid
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	c.Gone(pid)
	stopped()
	if n := o.provider.Requests.Load(); n != 3 {
		t.Errorf("the provider got %d requests", n)
	}
	prints(t, c, "writer-budget", "trace", "get", traces[0].TraceID)
	do(t, c, "sandbox", "create", "reader", "--memory", "256", "--drive", "stories=/stories")
	wantOutput(t, c, "reader", "cat /stories/*.txt | uniq -c", "3 Hello world")
	do(t, c, "sandbox", "delete", "reader")

	// What an OpenTelemetry SDK does with the variables of an instance.
	deployRemotely(t, c, projectDir(t,
		map[string]string{"blaxel.toml": "type = 'job'\nname = 'traced'\nruntime.memory = 256\nentrypoint.prod = 'sh run'", "run": `
		curl -H "$(echo "$OTEL_EXPORTER_OTLP_HEADERS" | sed 's/=/: /; s/%20/ /')" -H 'Content-Type: application/json' "$OTEL_EXPORTER_OTLP_ENDPOINT/v1/logs" \
		  -d '{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"traceId":"` + traces[1].TraceID + `","body":{"stringValue":"from a job"}}]}]}]}'`}))
	do(t, c, "run", "job", "traced")
	c.Eventually("the job's log record", func() bool { return strings.Contains(do(t, c, "trace", "get", traces[1].TraceID), "jobs/traced") })
	do(t, c, "agent", "delete", "writer")
}

func codeMode(t *testing.T, c *cluster.Cluster, o *outside) {
	const manifest = "type = 'function'\nname = 'pets'\nimage = 'blaxel/code-mode:latest'\nruntime.memory = 512\n"
	refuses(t, c, "needs the variable OPENAPI_REFERENCE", "deploy", projectDir(t, map[string]string{"blaxel.toml": manifest}))
	deployRemotely(t, c, projectDir(t, map[string]string{
		"blaxel.toml": manifest + "env.OPENAPI_REFERENCE = '" + o.url + "/openapi.json'", ".env": "AUTH_KEY=pet-secret",
	}))
	for code, want := range map[string]string{
		`async () => (await fetch("/pets")).json()`: `\"authorized\":true`,
		// The instance's own sandbox API is out of reach.
		`new Promise(done => require("http").get("http://127.0.0.1:8080/health").on("error", e => done(e.code)))`: "EPERM",
	} {
		prints(t, c, want, "run", "function", "pets", "--data",
			fmt.Sprintf(`{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"execute","arguments":{"code":%q}}}`, code))
	}
}

func catalogFunction(t *testing.T, c *cluster.Cluster) {
	project := projectDir(t,
		map[string]string{"blaxel.toml": "type = 'function'\nname = 'maps'\nimage = 'blaxel/google-maps'\nintegrationConnections = ['maps']\nruntime.memory = 256"})
	for _, command := range []string{"create", "update"} {
		do(t, c, "connection", command, "maps", "--integration", "google-maps", "--secret", "apiKey=key-of-"+command)
		deployRemotely(t, c, project)
		prints(t, c, "key-of-"+command, "run", "function", "maps", "--data", `{"jsonrpc":"2.0","id":1,"method":"tools/list"}`)
	}
	if list := do(t, c, "image", "list"); strings.Count(list, "function/maps") != 2 { // the build, and latest
		t.Errorf("a new key needs no new build:\n%s", list)
	}
	prints(t, c, "maps google-maps", "connection", "list")
	do(t, c, "function", "delete", "maps")
	do(t, c, "connection", "delete", "maps")
}
