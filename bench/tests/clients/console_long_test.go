//go:build long

package clients

import (
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/bench/cluster"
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

// TestConsole uses every page of the console, on a cluster of three nodes.
func TestConsole(t *testing.T) {
	c := consoleCluster(t, 3)
	serveProvider(t, c)
	mount, browse := startConsole(t, c)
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
