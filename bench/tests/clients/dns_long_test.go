//go:build long

package clients

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// TestNameServerOnLoopback runs itself again with the resolv.conf of a container under Docker Compose.
func TestNameServerOnLoopback(t *testing.T) {
	need.Time(t)
	cluster.Need(t, "unshare")
	const conf = "nameserver 127.0.0.11\n"
	if have, _ := os.ReadFile("/etc/resolv.conf"); string(have) != conf {
		file := filepath.Join(t.TempDir(), "resolv.conf")
		must(t, os.WriteFile(file, []byte(conf), 0o644))
		const script = `mount --bind "$0" /etc/resolv.conf; grep -qs . /run/systemd/resolve/resolv.conf && mount --bind "$0" /run/systemd/resolve/resolv.conf; exec "$@"`
		if out, err := exec.Command("unshare", "--mount", "sh", "-ec", script, file, os.Args[0], "-test.run=^"+t.Name()+"$").CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	t.Run("runc", func(t *testing.T) {
		e := newEdge(t)
		resolveNames(t, e)
		e.deploy(map[string]string{"Dockerfile": "FROM tiny\nRUN busybox nslookup -type=a remote.test | grep " + remoteIP}, "app deployed")
		if r := e.Run("doctor"); !regexp.MustCompile(`(?m)^.*ok.*relays.*127\.0\.0\.11`).MatchString(r.Stdout) || strings.Contains(r.Stdout, "no network") {
			t.Error(r)
		}
	})
	t.Run("vm", func(t *testing.T) { resolveNames(t, newEdge(t, vmFlags(t)...)) })
}

func resolveNames(t *testing.T, e edge) {
	for name, c := range map[string]struct{ network, want string }{
		"open":     {`{}`, remoteIP},
		"routed":   {`{"proxy": {"routing": [{"destinations": ["api.test"], "headers": {"Key": "a"}}]}}`, remoteIP},
		"filtered": {`{"allowedDomains": ["api.test"]}`, "unknown"},
	} {
		e.api.ask("POST", e.api.env["BL_API_URL"]+"/sandboxes",
			fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"runtime": {"memory": 256}, "network": %s}}`, name, c.network), nil)
		got := do(t, e.Cluster, "sandbox", "exec", name, "getent ahostsv4 api.test && { getent ahostsv4 remote.test || echo unknown; }")
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: %s", name, got)
		}
		do(t, e.Cluster, "sandbox", "delete", name)
	}
}
