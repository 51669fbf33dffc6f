//go:build long

package clients

import (
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

var (
	consoleShots     = flag.String("console.screenshots", "", "absolute directory for screenshots of the console")
	consoleSandboxes = flag.Int("console.sandboxes", 60, "sandboxes in the console's list; more than 50")
)

// TestConsole uses the console in Chromium. Its script also acts as the operator, with
// the command line and a mount.
func TestConsole(t *testing.T) {
	if why := cluster.Unfit(); why != "" {
		t.Skip(why)
	}
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("%v; `make test-long` installs it", err)
	}
	examples, err := filepath.Abs("../../docs/examples")
	if err != nil {
		t.Fatal(err)
	}
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Nodes: 3, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	c.Do("drive", "create", "work")
	mount := c.Mount("work", "work")
	program := withScript(javascriptWith(t, "testdata/browser"), "console.mjs")
	if out, err := exec.Command("cp", "testdata/js/cases.mjs", filepath.Dir(program[1])).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	browse := func(t *testing.T) {
		cases(t, c, append(program, filepath.Base(t.Name()), chromium, bin, mount, examples, fmt.Sprint(*consoleSandboxes), *consoleShots))
	}
	t.Run("storage", browse)
	t.Run("compute", browse)
	t.Run("directory", func(t *testing.T) {
		const create = "mkdir big; cd big; seq -f file-%06g 100000 | xargs touch; mkdir zdir; sync ."
		if r := cluster.Exec(t.Context(), mount, 15*time.Minute, nil, "sh", "-ec", create); r.Code != 0 {
			t.Fatal(r)
		}
		browse(t)
	})
	t.Run("sandboxes", func(t *testing.T) {
		for i := range *consoleSandboxes {
			name := fmt.Sprint("many-", 1000+i)
			do(t, c, "sandbox", "create", name, "--memory", "128")
			defer do(t, c, "sandbox", "delete", name)
		}
		browse(t)
	})
}
