package e2e

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// Every role tells Prometheus what it does, each number where it belongs, and
// nothing that docs/reference/metrics.md does not list.
func TestMetrics(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	c.Do("drive", "create", "demo")
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := free.Addr().String()
	if err := free.Close(); err != nil {
		t.Fatal(err)
	}
	a, b := c.Mount("demo", "a", "--metrics", addr), c.Mount("demo", "b")
	write(t, a+"/file", strings.Repeat("x", 100_000))
	if got := read(t, b+"/file"); len(got) != 100_000 { // recalls what a has
		t.Fatalf("%d bytes", len(got))
	}

	var env map[string]string
	if err := json.Unmarshal([]byte(c.Do("env", "--json")), &env); err != nil {
		t.Fatal(err)
	}
	api := strings.TrimSuffix(env["BL_API_URL"], "/v0")
	page, err := os.ReadFile("../../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, role := range []struct {
		name, url, key string
		busy           []string // counted something
	}{
		{"metadata server", "http://" + c.Server(cluster.Meta, 1).Address, "", []string{
			`agentdrive_meta_grants_total{group="1",kind="write"}`, `agentdrive_meta_handover_seconds_count{group="1"}`,
			`agentdrive_raft_log_store_entries_count{group="1"}`, `agentdrive_raft_log_store_seconds_count{group="1"}`,
		}},
		{
			"chunk server", "http://" + c.Server(cluster.Chunk, 1).Address, "", []string{
				`agentdrive_disk_seconds_count{call="write"}`, `agentdrive_disk_seconds_count{call="sync"}`,
			},
		},
		{"mount", "http://" + addr, "", []string{
			"agentdrive_client_waits_total", "agentdrive_client_recalls_total", "agentdrive_client_hand_over_seconds_count",
			"agentdrive_client_log_batch_records_count", `agentdrive_fuse_requests_total{op="write"}`,
		}},
		{"control plane", api, env["BL_API_KEY"], []string{`agentdrive_build_info{role="controlplane"`}},
	} {
		status, text := scrape(t, role.url+"/metrics", role.key)
		if status != http.StatusOK {
			t.Errorf("%s: %d %s", role.name, status, text)
			continue
		}
		// The cores' counters are copied now and then.
		c.Eventually(role.name+" counts", func() bool {
			_, text = scrape(t, role.url+"/metrics", role.key)
			values := valuesOf(text)
			return !slices.ContainsFunc(role.busy, func(name string) bool { return !counted(values, name) })
		})
		for line := range strings.Lines(text) {
			if f := strings.Fields(line); f[0] == "#" && f[1] == "TYPE" && !documents(string(page), f[2]) {
				t.Errorf("%s: docs/reference/metrics.md lacks %s", role.name, f[2])
			}
		}
	}
	if status, text := scrape(t, api+"/metrics", ""); status != http.StatusUnauthorized {
		t.Errorf("the control plane tells everybody: %d %s", status, text)
	}
}

// documents reports whether the page lists a metric, or its standard collector.
func documents(page, name string) bool {
	if collector, _, _ := strings.Cut(name, "_"); collector == "go" || collector == "process" {
		name = collector + "_*"
	}
	return strings.Contains(page, "`"+name+"`")
}

// valuesOf reads a page of metrics: values by name with labels.
func valuesOf(text string) map[string]string {
	values := map[string]string{}
	for line := range strings.Lines(text) {
		i := strings.LastIndexByte(line, ' ')
		if line[0] != '#' {
			values[line[:i]] = strings.TrimSpace(line[i:])
		}
	}
	return values
}

// counted reports whether a metric whose name begins so is not 0.
func counted(values map[string]string, name string) bool {
	for k, v := range values {
		if strings.HasPrefix(k, name) && v != "0" {
			return true
		}
	}
	return false
}

func scrape(t *testing.T, url, key string) (status int, text string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	if key != "" {
		r.Header.Set("Authorization", "Bearer "+key)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(b)
}
