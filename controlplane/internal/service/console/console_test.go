package console

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func TestRatesSurviveRestartsAndPauses(t *testing.T) {
	var traffic traffic
	now := time.Now()
	for _, step := range []struct {
		name     string
		after    time.Duration
		counters map[string]byDrive
		want     string // the read and write rates of drive 1, then of all
	}{
		{"baseline", 0, map[string]byDrive{"a": {1: {100, 100}}, "b": {1: {100, 100}}}, ""},
		{"two copies", 2 * time.Second, map[string]byDrive{"a": {1: {120, 300}, 2: {8, 0}}, "b": {1: {120, 300}}}, "20 100 24 100"},
		{"b is down", time.Second, map[string]byDrive{"a": {1: {120, 350}}}, "0 50 0 50"},
		{"b returns", time.Second, map[string]byDrive{"a": {1: {120, 350}}, "b": {1: {9000, 9000}}}, "0 0 0 0"},
		{"b has restarted", time.Second, map[string]byDrive{"a": {1: {120, 350}}, "b": {1: {5, 0}}}, "5 0 5 0"},
		{"nobody looked", time.Hour, map[string]byDrive{"a": {1: {9000, 9000}}}, ""},
	} {
		now = now.Add(step.after)
		traffic.add(now, step.counters, 2)
		got := ""
		if n := len(traffic.samples); n > 0 {
			one, all := traffic.samples.of(1)[n-1], traffic.samples.of(allDrives)[n-1]
			got = fmt.Sprint(one.Read, one.Write, all.Read, all.Write)
		}
		if got != step.want {
			t.Errorf("%s: %q, want %q", step.name, got, step.want)
		}
	}
}

func TestAccessAndValidation(t *testing.T) {
	s := &Service{Storage: &Storage{}, OperatorWorkspace: "default"}
	for _, c := range []struct {
		role      identity.Role
		workspace string
		path      string
		status    int
		body      string
	}{
		{identity.RoleAdmin, "default", "/whoami", 200, `"operator":true`},
		{identity.RoleAdmin, "other", "/whoami", 200, `"operator":false`},
		{identity.RoleAdmin, "other", "/cluster", 403, "workspace default"},
		{identity.RoleMember, "default", "/cluster", 403, "administrators"},
		{identity.RoleWorkload, "default", "/drives/d/usage", 403, "API key"},
		{identity.RoleMember, "default", "/drive-usage", 400, "1 to 200 names"},
	} {
		client := apitest.New(t, apitest.As{Kind: identity.User, Workspace: c.workspace, Role: c.role}, s)
		if got := client.Do("GET", "/v0"+c.path, nil); got.Status != c.status || !strings.Contains(string(got.Body), c.body) {
			t.Errorf("%s of %s, %s: %d %s", c.role, c.workspace, c.path, got.Status, got.Body)
		}
	}
}

func get(h http.Handler, url string, header ...string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest("GET", url, nil)
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	h.ServeHTTP(w, r)
	return w
}

func TestFilesAreServedAndImportsResolve(t *testing.T) {
	site := Site{API: http.NotFoundHandler()}
	_, missing := fs.Stat(web, "web/third_party")
	need.Check(t, "the console's libraries, which `make build` installs", missing)
	if !strings.Contains(get(site, prefix).Body.String(), "app.js") {
		t.Fatal("the front page does not load app.js")
	}
	references := regexp.MustCompile(`"(\.\.?/[\w./-]+\.js|third_party/[\w./-]+)"`)
	err := fs.WalkDir(web, "web", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		url := strings.Replace(name, "web/", prefix, 1)
		res := get(site, url)
		if h := res.Header(); res.Code != 200 || h.Get("Content-Type") == "" || !strings.HasPrefix(h.Get("Content-Security-Policy"), "default-src 'none'") {
			t.Errorf("%s: %d %v", url, res.Code, h)
		}
		if code := get(site, url, "If-None-Match", res.Header().Get("ETag")).Code; code != http.StatusNotModified {
			t.Errorf("%s again: %d", url, code)
		}
		for _, m := range references.FindAllStringSubmatch(res.Body.String(), -1) {
			if get(site, path.Join(path.Dir(url), m[1])).Code != 200 {
				t.Errorf("%s refers to %s, which is missing", name, m[1])
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for url, want := range map[string]int{"/": 302, "/console": 302, "/console/": 200, "/console/pages": 404, "/console/../site.go": 404, "/v0/x": 404} {
		if got := get(site, url, "Accept", "text/html").Code; got != want {
			t.Errorf("%s: %d, want %d", url, got, want)
		}
	}
}

// withoutLibraries is what a plain `go build` embeds in a new clone.
type withoutLibraries struct{}

func (withoutLibraries) Open(name string) (fs.File, error) {
	if strings.HasPrefix(name, "web/third_party") {
		return nil, fs.ErrNotExist
	}
	return web.Open(name)
}

func TestPageSaysThatLibrariesAreMissing(t *testing.T) {
	site := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serveFile(w, r, withoutLibraries{}) })
	for _, url := range []string{prefix, prefix + "index.html"} {
		page := get(site, url).Body.String()
		if !strings.Contains(page, "built without the console's libraries") || strings.Contains(page, "<script") {
			t.Errorf("%s:\n%s", url, page)
		}
	}
}

type oneKey struct{}

func (oneKey) Authenticate(r *http.Request, _ string) (identity.Principal, error) {
	if identity.Credential(r) != "key" {
		return identity.Principal{}, errs.E("", errs.Refused, "unknown key", nil)
	}
	return identity.Principal{}, nil
}

func TestRelayKeepsWorkloadsOutOfTheOrigin(t *testing.T) {
	site := Site{Who: oneKey{}, Gateway: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "" {
			w.WriteHeader(http.StatusTeapot)
			return
		}
		for _, name := range []string{"Set-Cookie", "Cache-Control", "Content-Security-Policy", "Clear-Site-Data", "Location", "Mcp-Session-Id"} {
			w.Header().Set(name, "chosen")
		}
		fmt.Fprint(w, r.URL.EscapedPath(), r.Header.Get("Cookie"))
	})}
	const url = "/console/run/w/agents/a/x%2Fy?token=key"
	for _, header := range [][]string{nil, {"Authorization", "Bearer key"}, {credentialHeader, "Bearer wrong"}, {protocolHeader, socketProtocol + ", wrong"}} {
		if res := get(site, url, header...); res.Code != http.StatusUnauthorized {
			t.Errorf("with %q: %d", header, res.Code)
		}
	}
	res := get(site, url, credentialHeader, "Bearer key", "Cookie", "secret=1")
	if h := res.Header(); res.Body.String() != "/w/agents/a/x%2Fy" || strings.Count(fmt.Sprint(h), "chosen") != 1 ||
		h.Get("Mcp-Session-Id") == "" || !strings.HasPrefix(h.Get("Content-Security-Policy"), "sandbox") {
		t.Errorf("%q %v", res.Body, h)
	}
	if res := get(site, url, protocolHeader, socketProtocol+", key", "Upgrade", "websocket"); res.Code != http.StatusTeapot {
		t.Errorf("a WebSocket: %d", res.Code)
	}
}

func TestLinksOfBL(t *testing.T) {
	res := get(Site{API: http.NotFoundHandler()}, "/team/workspace/settings/integrations/openai")
	if got := res.Header().Get("Location"); got != "/console/?workspace=team#/models" {
		t.Errorf("a connection: %d %q", res.Code, got)
	}
	for link, want := range map[string]string{
		"agent/a": "agents/a", "job/j/": "jobs/j", "sandbox/s": "sandboxes/s", "sandboxes": "sandboxes", "volume-template/t": "volumes",
	} {
		res := get(Site{API: http.NotFoundHandler()}, "/team/global-agentic-network/"+link)
		if got := res.Header().Get("Location"); got != "/console/?workspace=team#/"+want {
			t.Errorf("%s: %d %q", link, res.Code, got)
		}
	}
}
