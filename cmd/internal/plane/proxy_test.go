package plane

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
)

type answer struct {
	status int
	body   string
	header http.Header
}

func (a *answer) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	for name, values := range a.header {
		w.Header()[name] = values
	}
	w.WriteHeader(a.status)
	io.WriteString(w, a.body)
}

func TestOnlyTheControlPlaneRefusesAKey(t *testing.T) {
	const problem = `{"error":"no","message":"no","code":403}`
	for release, mark := range map[string]http.Header{"present": {remote.OriginHeader: {"1"}}, "earlier": nil} {
		var next atomic.Pointer[answer]
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { next.Load().ServeHTTP(w, r) }))
		defer server.Close()
		c := &Client{API: server.URL + "/v0", Remote: true}
		try := func(a answer) []error {
			next.Store(&a)
			_, call := c.Grant(t.Context(), "work")
			_, tunnel := c.DialServer(t.Context(), "server")
			return []error{call, tunnel}
		}
		if err := try(answer{200, `{"Reply":{}}`, mark})[0]; err != nil {
			t.Fatal(err)
		}
		proxies := []answer{
			{403, "<html>Forbidden", nil}, {401, `{"message":"Unauthorized"}`, nil}, {404, "404 page not found", nil}, {429, "", nil}, {522, "", nil},
			{200, "<html>Sign in", nil}, {200, "maintenance", nil}, {200, "{}", nil}, {302, "", http.Header{"Location": {"/sso"}}},
		}
		if mark != nil {
			proxies = append(proxies, answer{403, problem, nil})
		}
		for _, a := range proxies {
			for _, err := range try(a) {
				if !errs.Is(err, errs.Unavailable) || errors.Is(err, ErrKeyRefused) {
					t.Errorf("%s release, a proxy's %v: %v", release, a, err)
				}
			}
		}
		for _, err := range try(answer{403, problem, mark}) {
			if !errors.Is(err, ErrKeyRefused) {
				t.Errorf("%s release, its own refusal: %v", release, err)
			}
		}
	}
}

func TestKeyStaysWithItsLogin(t *testing.T) {
	elsewhere := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("%s has reached another server", r.URL) }))
	defer elsewhere.Close()
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/prefix/v0/uploads/token" {
			http.Redirect(w, r, elsewhere.URL, http.StatusTemporaryRedirect)
		}
	}))
	defer api.Close()

	redirected := &Client{API: api.URL + "/prefix/v0", Gateway: api.URL}
	if err := redirected.Upload(t.Context(), elsewhere.URL+"/v0/uploads/token", "application/zip", strings.NewReader("")); err != nil {
		t.Errorf("the upload did not go to the API: %v", err)
	}
	downgraded := &Client{API: strings.Replace(api.URL, "http:", "https:", 1) + "/v0", Remote: true}
	downgraded.AdoptGateway(elsewhere.URL)
	if _, err := Home(t.TempDir()).Environment(downgraded, "", ""); err == nil {
		t.Error("the SDKs were given a plain gateway")
	}
	for _, c := range []*Client{redirected, downgraded} {
		_, terminal := c.OpenTerminal(t.Context(), "box", nil)
		for request, err := range map[string]error{
			"terminal": terminal,
			"mount":    c.Mount(t.Context(), "box", DriveMount{}),
			"invoke":   c.Invoke(t.Context(), http.MethodPost, "/agents/a", "", io.Discard),
		} {
			if err == nil {
				t.Errorf("%s through %s has succeeded", request, c.API)
			}
		}
	}
}

func TestProxyErrorsNameTheSetting(t *testing.T) {
	nginx := http.Header{"Server": {"nginx"}}
	for setting, a := range map[string]answer{
		"client_max_body_size": {413, "<html>", nginx},
		"proxy_pass":           {502, "<html>", nginx},
		"proxy_read_timeout":   {504, "<html>", nginx},
		"proxy_set_header":     {426, "", nginx},
		"auth_request":         {302, "<html>", http.Header{"Server": {"nginx"}, "Location": {"/sso"}}},
		"reverse_proxy":        {502, "", http.Header{"Server": {"Caddy"}}},
	} {
		server := httptest.NewServer(&a)
		defer server.Close()
		c := &Client{API: server.URL + "/v0", Gateway: server.URL, Remote: true}
		c.hasAnswered.Store(true)
		c.marksResponses.Store(true)
		_, call := c.Account(t.Context())
		_, tunnel := c.DialServer(t.Context(), "server")
		_, terminal := c.OpenTerminal(t.Context(), "box", nil)
		_, exec := c.Exec(t.Context(), "box", Command{})
		upload, invoke := c.Upload(t.Context(), c.API+"/uploads/a", "", nil), c.Invoke(t.Context(), "POST", "/agents/a", "", io.Discard)
		for i, err := range []error{call, tunnel, terminal, exec, upload, invoke} {
			if !strings.Contains(fmt.Sprint(err), a.header.Get("Server")) || !strings.Contains(errs.HintOf(err), setting) {
				t.Errorf("%s, request %d: %v (%s)", setting, i, err, errs.HintOf(err))
			}
		}
	}
}

func TestLateStatus(t *testing.T) {
	server := httptest.NewServer(&answer{200, "\n\n" + `{"Status":409,"Header":{}}` + "\ntaken", http.Header{"Content-Type": {remote.LateType}}})
	defer server.Close()
	if err := (&Client{API: server.URL}).Call(t.Context(), "POST", "/sandboxes", nil, nil); !errs.Is(err, errs.Exist) || err.Error() != "taken" {
		t.Error(err)
	}
}

func TestMergeIsRepeatedUntilItIsStopped(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	seen := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var in remote.Request
		json.NewDecoder(r.Body).Decode(&in)
		seen <- path.Base(r.URL.Path) + " " + in.Key
		if len(seen) == 2 {
			interrupt()
		}
		w.WriteHeader(http.StatusGatewayTimeout)
	}))
	defer server.Close()
	if _, err := (&Client{API: server.URL, Remote: true}).relay(ctx, meta.CallMerge, nil, nil); !errors.Is(err, ErrOutcomeUnknown) || len(seen) != 3 {
		t.Fatalf("%v after %d requests", err, len(seen))
	}
	first, second, third := <-seen, <-seen, <-seen
	if key := strings.TrimPrefix(first, "Merge "); key == "" || second != first || third != "cancel "+key {
		t.Error(first, second, third)
	}
}
