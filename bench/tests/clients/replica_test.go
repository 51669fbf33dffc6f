package clients

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// secondControlPlane starts a control plane with another data directory, as on
// another host. It must leave the sandboxes to the first.
func secondControlPlane(t *testing.T, c *cluster.Cluster) {
	do(t, c, "sandbox", "create", "single", "--memory", "512")
	do(t, c, "sandbox", "exec", "single", "echo kept >/tmp/file")
	data := filepath.Join(c.Root, "second")
	pid := c.Spawn("second", "controlplane", "--data", data, "--key", filepath.Join(c.Data, "cluster.key"),
		"--servers", c.Status().ByRole("metaserver")[0].Address, "--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0")
	c.Eventually("the second control plane names the leader", func() bool {
		return strings.Contains(c.Run("sandbox", "list", "--data", data, "--timeout", "1s").Stderr, "--peer-listen")
	})
	if got := do(t, c, "sandbox", "exec", "single", "cat /tmp/file"); got != "kept\n" {
		t.Errorf("the sandbox reads %q", got)
	}
	if started, _ := filepath.Glob(filepath.Join(data, "sandboxes", "*")); len(started) > 0 {
		t.Errorf("the second control plane created %v", started)
	}
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	c.Gone(pid)
	do(t, c, "sandbox", "delete", "single")
}
