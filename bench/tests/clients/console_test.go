package clients

import (
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"agentdrive/bench/cluster"
)

var (
	consoleShots     = flag.String("console.screenshots", "", "absolute directory for screenshots of the console")
	consoleSandboxes = flag.Int("console.sandboxes", 60, "sandboxes in the console's list; more than 50")
)

// consoleCluster prepares a cluster that does not run yet.
func consoleCluster(t *testing.T, nodes int) *cluster.Cluster {
	cluster.Need(t, "chromium", "sqlite3", "flock")
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	addresses := []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}
	c := cluster.New(t, cluster.Options{Bin: bin, Nodes: nodes, Platform: addresses})
	images(t, bin, c.Data)
	return c
}

// startConsole starts the cluster and mounts a drive. browse runs the part of console.mjs
// that has the name of its test. That script uses the console in Chromium, and also acts
// as the operator, with the command line and the mount.
func startConsole(t *testing.T, c *cluster.Cluster) (mount string, browse func(*testing.T)) {
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatal(err)
	}
	examples, err := filepath.Abs("../../../docs/examples")
	if err != nil {
		t.Fatal(err)
	}
	program := withScript(javascriptWith(t, "testdata/browser"), "console.mjs")
	if out, err := exec.Command("cp", "testdata/js/cases.mjs", filepath.Dir(program[1])).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.Up()
	c.WaitFor("healthy")
	c.Do("drive", "create", "work")
	mount = c.Mount("work", "work")
	return mount, func(t *testing.T) {
		part := filepath.Base(t.Name())
		cases(t, c, append(program, part, chromium, c.Bin(), mount, examples, fmt.Sprint(*consoleSandboxes), *consoleShots))
	}
}

// TestConsoleShort has the cases of TestConsole that need no builds and no waiting.
func TestConsoleShort(t *testing.T) {
	_, browse := startConsole(t, consoleCluster(t, 1))
	t.Run("short", browse)
}
