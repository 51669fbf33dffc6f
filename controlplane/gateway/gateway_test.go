package gateway

import (
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
)

// keys lets in who says "good", and nobody into the workspace other.
type keys struct{}

func (keys) Authenticate(r *http.Request, workspace string) (identity.Principal, error) {
	key := r.Header.Get("X-Blaxel-Authorization") + r.Header.Get("Authorization") + r.URL.Query().Get("token")
	switch {
	case !strings.Contains(key, "good"):
		return identity.Principal{}, errs.E("identity", errs.Refused, "no credential", errors.New("what a client must not see"))
	case workspace == "other":
		return identity.Principal{}, errs.E("", errs.Access, "not your workspace", nil)
	}
	if strings.Contains(key, "inside") {
		return identity.Principal{ID: "s1-1", Kind: identity.Workload, Role: identity.RoleWorkload, Place: "sandboxes/s1"}, nil
	}
	return identity.Principal{ID: "u1", Kind: identity.User}, nil
}

// echo answers with what it got.
type echo struct{}

type got struct{ Workspace, Name, Path, Query, URI, Subject, Keys string }

func (echo) Serve(workspace, name string, w http.ResponseWriter, r *http.Request) error {
	switch name {
	case "none":
		return errs.E("", errs.NotExist, "there is no sandbox none", nil)
	case "slow":
		return errs.E("", errs.Unavailable, "not ready", nil)
	}
	return json.NewEncoder(w).Encode(got{
		workspace, name, r.URL.EscapedPath(), r.URL.RawQuery, r.RequestURI, r.Header.Get("X-Blaxel-Subject-Id"),
		r.Header.Get("X-Blaxel-Authorization") + r.Header.Get("Authorization"),
	})
}

func server(t *testing.T) string {
	g := &Gateway{Who: keys{}, Backends: map[string]Backend{"sandboxes": echo{}}, Log: slog.New(slog.DiscardHandler)}
	s := httptest.NewServer(g)
	t.Cleanup(s.Close)
	return s.URL
}

func ask(t *testing.T, url string, header map[string]string) (*http.Response, []byte) {
	t.Helper()
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	for k, v := range header {
		req.Header.Set(k, v)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res, body
}

func TestPathsAreNotTouched(t *testing.T) {
	base := server(t) + "/ws/sandboxes/s1"
	for _, c := range []struct{ path, want string }{
		{"", "/"},
		{"/", "/"},
		{"/filesystem//etc/x", "/filesystem//etc/x"},
		{"/filesystem/%2Fetc%2Fx%20y", "/filesystem/%2Fetc%2Fx%20y"},
		{"/filesystem/a%25b/../c", "/filesystem/a%25b/../c"},
		{"/port/3000/q?a=1&token=mine&b=%2F", "/port/3000/q"},
	} {
		res, body := ask(t, base+c.path, map[string]string{"X-Blaxel-Authorization": "Bearer good", "Authorization": "Bearer of-the-app"})
		var g got
		if err := json.Unmarshal(body, &g); err != nil {
			t.Fatalf("%s: %v: %s", c.path, err, body)
		}
		_, query, _ := strings.Cut(c.path, "?")
		if res.StatusCode != 200 || g.Path != c.want || g.Query != query || !strings.HasPrefix(g.URI, c.want) {
			t.Errorf("%s arrived as %+v", c.path, g)
		}
		if g.Workspace != "ws" || g.Name != "s1" || g.Subject != "u1" || g.Keys != "Bearer of-the-app" {
			t.Errorf("%s: %+v", c.path, g)
		}
	}
}

func TestTokenInTheQueryStaysOutside(t *testing.T) {
	_, body := ask(t, server(t)+"/ws/sandboxes/s1/terminal/ws?cols=80&token=good&rows=%31", nil)
	var g got
	if err := json.Unmarshal(body, &g); err != nil || g.Query != "cols=80&rows=%31" {
		t.Fatalf("%v %s", err, body)
	}
}

// A page of another origin may call with a credential that it has.
func TestPreflight(t *testing.T) {
	r, err := http.NewRequest(http.MethodOptions, server(t)+"/ws/sandboxes/s1/process", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Origin", "https://app.example.org")
	r.Header.Set("Access-Control-Request-Method", "POST")
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	h := res.Header
	if res.StatusCode != http.StatusNoContent || h.Get("Access-Control-Allow-Origin") != "*" ||
		!strings.Contains(h.Get("Access-Control-Allow-Headers"), "Authorization") {
		t.Errorf("%s %v", res.Status, h)
	}
}

func TestRefusals(t *testing.T) {
	base, good := server(t), map[string]string{"Authorization": "Bearer good"}
	for _, c := range []struct {
		path   string
		header map[string]string
		status int
		code   string
	}{
		{"/", good, 404, "ROUTE_NOT_FOUND"},
		{"/ws/sandboxes", good, 404, "ROUTE_NOT_FOUND"},
		{"/ws/agents/a1/x", good, 501, "NOT_IMPLEMENTED"},
		{"/ws/toys/a1/x", good, 404, "ROUTE_NOT_FOUND"},
		{"/ws/sandboxes/none/x", good, 404, "WORKLOAD_NOT_FOUND"},
		{"/ws/sandboxes/slow/x", good, 404, "WORKLOAD_UNAVAILABLE"},
		{"/ws/sandboxes/s1/x", nil, 401, "AUTHENTICATION_REQUIRED"},
		{"/ws/sandboxes/s1/x", map[string]string{"Authorization": "Bearer bad"}, 401, "AUTHENTICATION_FAILED"},
		{"/other/sandboxes/s1/x", good, 403, "FORBIDDEN"},
	} {
		res, body := ask(t, base+c.path, c.header)
		var e struct {
			Error struct {
				Code    string
				Status  int
				Message string
			}
		}
		if err := json.Unmarshal(body, &e); err != nil {
			t.Fatalf("%s: %v: %s", c.path, err, body)
		}
		if res.StatusCode != c.status || e.Error.Code != c.code || e.Error.Status != c.status ||
			e.Error.Message == "" || strings.Contains(e.Error.Message, "must not see") ||
			res.Header.Get("X-Blaxel-Source") != "platform" || res.Header.Get("X-Blaxel-Error-Code") != c.code {
			t.Errorf("%s: %d %s", c.path, res.StatusCode, body)
		}
	}
}

// A program in a sandbox reaches that one alone.
func TestWorkloads(t *testing.T) {
	base, header := server(t), map[string]string{"Authorization": "good inside"}
	for path, want := range map[string]int{
		"/ws/sandboxes/s1/x": http.StatusOK, "/ws/sandboxes/s2/x": http.StatusForbidden, "/ws/sandboxes/s1%2F": http.StatusForbidden,
	} {
		if res, body := ask(t, base+path, header); res.StatusCode != want {
			t.Errorf("%s: %s %s", path, res.Status, body)
		}
	}
}
