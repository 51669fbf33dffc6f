//go:build long

package clients

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"agentdrive/controlplane/region"
	"agentdrive/internal/testing/need"
)

func TestSDKsBehindNginx(t *testing.T) {
	need.Time(t)
	s := newProxiedSite(t, "--regions", region.DefaultWithAliases+",lab", "--command-wait", "61s")
	s.startNginx(t)
	s.shell(t, "echo 127.0.0.1 localhost drive.example.org run.example.org >hosts")
	behind := []string{
		"unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc/hosts; exec env "$@"`, s.dir + "/hosts",
		"BL_API_URL=" + publicAPI + "/v0", "BL_APP_URL=" + publicAPI, "BL_RUN_URL=" + publicGateway,
		"SSL_CERT_FILE=" + s.dir + "/fullchain.pem", "NODE_EXTRA_CA_CERTS=" + s.dir + "/fullchain.pem", "no_proxy=*",
	}
	t.Run("javascript", func(t *testing.T) { cases(t, s.Cluster, slices.Concat(behind, javascript(t))) })
	t.Run("python", func(t *testing.T) { cases(t, s.Cluster, slices.Concat(behind, python(t))) })
}

func TestProxies(t *testing.T) {
	need.Time(t)
	s := newProxiedSite(t)
	need.Programs(t, "caddy", "script")
	stop := s.startNginx(t)
	l := s.newLaptop(t)
	l.want(`agentdrive drive create work; agentdrive drive set work --history 1d; agentdrive sandbox create box --memory 512 --drive work=/work
		mkdir app; head -c 2M /dev/urandom >app/large; printf 'name = "app"\ntype = "volume-template"\n' >app/blaxel.toml; agentdrive deploy app`, "app")
	stop()
	run := func(name string, test func(*testing.T, laptop)) {
		t.Run(name, func(t *testing.T) { test(t, laptop{t, l.home, l.pid, l.url}) })
	}
	run("impatient-nginx", func(t *testing.T, l laptop) {
		s.startNginx(t, "24h", "25s", "buffering off", "buffering on")
		staySilent(t, l)
	})
	run("caddy", func(t *testing.T, l laptop) {
		s.startProxy(t, s.shipped(t, "Caddyfile"), "caddy", "run", "--adapter", "caddyfile", "--config", "config")
		staySilent(t, l)
		l.want("agentdrive deploy app", "app")
	})
	run("mistakes", s.explainMistakes)
	run("lost-replies", s.loseReplies)
}

// staySilent uses each kind of connection after 35 s without data.
func staySilent(t *testing.T, l laptop) {
	const prepare = `eval "$(agentdrive env)"; box=$BL_RUN_URL/default/sandboxes/box
		ask() { curl -sSN -H "Authorization: Bearer $BL_API_KEY" "$@"; }; `
	const wait = `{"command": "sleep 35; expr 1200 + 34", "waitForCompletion": true, "timeout": 100}`
	var all sync.WaitGroup
	for name, script := range map[string]string{
		"input":    `echo 1234 | agentdrive sandbox exec box 'cat; sleep 35'`,
		"terminal": `{ sleep 35; echo 'expr 1200 + 34; exit'; sleep 5; } | script -qec 'agentdrive sandbox connect box' /dev/null`,
		"logs":     `ask $box/process --json '{"name": "p'$$'", "command": "sleep 35; expr 1200 + 34"}' >/dev/null; ask $box/process/p$$/logs/stream`,
		"late":     `ask $box/process -H 'X-Agentdrive-Late-Status: 1' --json '` + wait + `'`,
		"mcp": `ask $box/mcp -H 'Accept: application/json, text/event-stream' --json '{"jsonrpc": "2.0", "id": 1, "method": "tools/call",
			"params": {"name": "processExecute", "arguments": ` + wait + `}}'`,
		"mount": `mkdir m$$; agentdrive mount work m$$ >&2; sleep 35; echo 1234 >m$$/f; agentdrive umount m$$ >&2; agentdrive sandbox exec box 'cat /work/f'`,
	} {
		all.Go(func() {
			if r := l.run(prepare + script); r.Code != 0 || !strings.Contains(r.Stdout, "1234") {
				t.Errorf("%s: %v", name, r)
			}
		})
	}
	all.Wait()
}

func (s proxiedSite) explainMistakes(t *testing.T, l laptop) {
	const upgrade = "proxy_set_header Upgrade $http_upgrade;"
	for _, c := range []struct{ right, wrong, command, setting string }{
		{"client_max_body_size 0;", "", "agentdrive deploy app", "client_max_body_size"},
		{upgrade, "", "agentdrive cp app/blaxel.toml work:/", "Upgrade"},
		{upgrade, "", "script -qec 'agentdrive sandbox connect box' /dev/null", "Upgrade"},
		{"127.0.0.1:7400", "127.0.0.1:1", "agentdrive drive list", "proxy_pass"},
		{"127.0.0.1:7401", "127.0.0.1:1", "agentdrive sandbox exec box true", "proxy_pass"},
		{upgrade, "return 504;", "agentdrive drive merge work", "proxy_read_timeout"},
		{upgrade, "return 302 /sso;", "agentdrive sandbox list", "authentication"},
	} {
		stop := s.startNginx(t, c.right, c.wrong)
		r := l.run(c.command + " 2>&1")
		if r.Code == 0 || !strings.Contains(r.Stdout, "(nginx/") || !strings.Contains(r.Stdout, c.setting) {
			t.Errorf("%s does not name nginx and %s: %v", c.command, c.setting, r)
		}
		stop()
	}
}

// loseReplies drops the first reply to each change. Applying the change again would give other counts.
func (s proxiedSite) loseReplies(t *testing.T, l laptop) {
	api, err := url.Parse(s.admin.env["BL_APP_URL"])
	must(t, err)
	var lost sync.Map
	relay := httputil.NewSingleHostReverseProxy(api)
	relay.ModifyResponse = func(res *http.Response) error {
		call := path.Base(res.Request.URL.Path)
		if _, again := lost.LoadOrStore(call, true); !again && slices.Contains([]string{"Merge", "Revert", "RollbackDrive"}, call) {
			return errors.New("dropped the reply to " + call)
		}
		return nil
	}
	server := httptest.NewServer(relay)
	defer server.Close()
	s.startNginx(t, "127.0.0.1:7400", server.Listener.Addr().String())
	l.want("agentdrive drive snapshot work before; agentdrive drive fork work fork; agentdrive cp app/blaxel.toml fork:/a; agentdrive drive merge fork", "1 added")
	l.want("agentdrive sandbox exec box 'rm /work/a'; agentdrive drive undo work --by sandbox/box", "1 added")
	l.want("agentdrive drive rollback work --at before", "1 removed")

	const rest = `eval "$(agentdrive env)"; curl -sS --retry 30 -X POST -H "Authorization: Bearer $BL_API_KEY" -H 'Idempotency-Key: k' $BL_API_URL/drives/work/snapshots/before/restore; `
	l.want("agentdrive cp app/blaxel.toml work:/b; "+rest+"agentdrive cp app/blaxel.toml work:/later", `"removed":1`)
	killControlPlane(t, s.Cluster)
	s.WaitFor("healthy")
	l.want(rest+"agentdrive cp work:/later .", `"removed":1`)
}
