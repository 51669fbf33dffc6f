//go:build long

package clients

import (
	"flag"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/bench/cluster"
)

var (
	consoleShots     = flag.String("console.screenshots", "", "absolute directory for screenshots of the console")
	consoleSandboxes = flag.Int("console.sandboxes", 60, "sandboxes in the console's list; more than 50")
)

// serveProvider is a model provider at siteIP:8000 whose answers contain markup.
func serveProvider(t *testing.T, c *cluster.Cluster) {
	b := buildSite{api: bl{t: t}}
	b.must(exec.Command("ip", "address", "add", siteIP+"/32", "dev", "lo").Run())
	t.Cleanup(func() { b.must(exec.Command("ip", "address", "del", siteIP+"/32", "dev", "lo").Run()) })
	l, err := net.Listen("tcp", siteIP+":8000")
	b.must(err)
	t.Cleanup(func() { l.Close() })
	b.write(c.Data, map[string]string{"builds.json": fmt.Sprintf(`{"allow": [%q]}`, l.Addr())})
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.Header.Get("Authorization") != "Bearer provider-key" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		fmt.Fprint(w, `{"choices": [{"message": {"content": "Once upon a <b>time"}}], "usage": {"prompt_tokens": 100, "completion_tokens": 200}}`)
	}))
}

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
	serveProvider(t, c)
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
	for _, part := range []string{"storage", "sandbox", "agent", "function", "job", "story"} {
		t.Run(part, browse)
	}
	t.Run("directory", func(t *testing.T) {
		const create = "mkdir big; cd big; seq -f file-%06g 100000 | xargs touch; mkdir zdir; sync ."
		if r := cluster.Exec(t.Context(), mount, 15*time.Minute, nil, "sh", "-ec", create); r.Code != 0 {
			t.Fatal(r)
		}
		browse(t)
	})
	t.Run("sandboxes", func(t *testing.T) {
		var creating errgroup.Group
		creating.SetLimit(8)
		for i := range *consoleSandboxes {
			creating.Go(func() error {
				if r := c.Run("sandbox", "create", fmt.Sprint("many-", 1000+i), "--memory", "128"); r.Code != 0 {
					return fmt.Errorf("%v", r)
				}
				return nil
			})
		}
		if err := creating.Wait(); err != nil {
			t.Fatal(err)
		}
		browse(t)
	})
}
