//go:build long

package clients

import (
	"encoding/json"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/bench/harness"
)

func TestBenchScenes(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	r := cluster.Exec(t.Context(), t.TempDir(), casesLimit, []string{"AGENTDRIVE_DATA=" + c.Data},
		"sh", "-c", `eval "$("$0" env)" && exec "$0" bench --sandboxes --quick --json`, bin)
	var report harness.Report
	if err := json.Unmarshal([]byte(r.Stdout), &report); r.Code != 0 || err != nil {
		t.Fatal(r, err)
	}
	if rows := report.Tables[0].Rows; len(rows) != 6 {
		t.Errorf("got %d rows, want 6", len(rows))
	}
	for _, row := range report.Tables[0].Rows {
		if len(row.Results) != 2 {
			t.Errorf("%s has no reference: %v", row.Name, row.Results)
		}
	}
	t.Log(report.Markdown())
	if left := do(t, c, "sandbox", "list") + do(t, c, "drive", "list"); strings.Contains(left, "bench-") {
		t.Errorf("left behind:\n%s", left)
	}
}
