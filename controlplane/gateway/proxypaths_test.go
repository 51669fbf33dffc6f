package gateway

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"

	"agentdrive/internal/pathprobe"
)

type showsMark struct{}

func (showsMark) Serve(_, _ string, w http.ResponseWriter, r *http.Request) error {
	_, err := io.WriteString(w, r.Header.Get(pathprobe.Header))
	return err
}

func TestProxyThatRewritesPaths(t *testing.T) {
	keep := func(escaped string) string { return escaped }
	unescape := strings.NewReplacer("%2F", "/").Replace
	for name, c := range map[string]struct {
		rewrite            func(string) string
		redirects, unknown bool
		probe, mark        pathprobe.Result
	}{
		"faithful":        {rewrite: keep, probe: pathprobe.Intact},
		"merges slashes":  {rewrite: path.Clean, probe: pathprobe.Rewritten, mark: pathprobe.Rewritten},
		"redirects":       {rewrite: unescape, redirects: true, probe: pathprobe.Rewritten, mark: pathprobe.Rewritten},
		"not the own URL": {rewrite: path.Clean, unknown: true, probe: pathprobe.Rewritten, mark: pathprobe.Unchecked},
	} {
		g := &Gateway{Who: keys{}, Backends: map[string]Backend{"sandboxes": showsMark{}}}
		proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			changed := c.rewrite(r.RequestURI)
			if c.redirects && changed != r.RequestURI {
				w.Header().Set("Location", changed)
				w.WriteHeader(http.StatusTemporaryRedirect)
				return
			}
			forwarded := httptest.NewRequest(r.Method, "http://"+r.Host+changed, nil)
			forwarded.Header = http.Header{"Authorization": {"good"}, "X-Forwarded-For": {"192.0.2.1"}}
			g.ServeHTTP(w, forwarded)
		}))
		if !c.unknown {
			g.PublicURL = "http://" + proxy.Listener.Addr().String()
		}
		proxy.Start()
		defer proxy.Close()
		res, err := proxy.Client().Get(proxy.URL + "/ws/sandboxes/box/filesystem//mnt/a")
		if err != nil {
			t.Fatal(err)
		}
		mark, err := io.ReadAll(res.Body)
		res.Body.Close()
		if probe := pathprobe.Probe(t.Context(), proxy.URL); err != nil || probe != c.probe || string(mark) != string(c.mark) {
			t.Errorf("%s: the probe says %q, and the sandbox is told %q, %v", name, probe, mark, err)
		}
	}
}
