package clients

import (
	"encoding/json"
	"os"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/bench/harness"
	"agentdrive/internal/testing/need"
)

func TestOverlayBenchmark(t *testing.T) {
	cluster.Need(t, "runc", "mkfs.ext4", "git", "npm", "python3")
	need.Cgroups(t)
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	data, scratch := t.TempDir(), t.TempDir()
	images(t, bin, data)
	r := cluster.Exec(t.Context(), scratch, casesLimit, nil, bin, "bench", "--starts", data, "--overlays", "--scratch", scratch,
		"--files", "30", "--duration", "10ms", "--runs", "1", "--json")
	var report harness.Report
	if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil || r.Code != 0 || len(report.Tables) != 2 {
		t.Fatal(r, err)
	}
	for i, rows := range []int{21, 3} {
		table := report.Tables[i]
		if len(table.Rows) != rows {
			t.Errorf("%s has %d rows, want %d", table.Title, len(table.Rows), rows)
		}
		for _, row := range table.Rows {
			if len(row.Results) != len(table.Columns) {
				t.Errorf("%q lacks one of the columns %v", row.Name, table.Columns)
			}
		}
	}
	if left, err := os.ReadDir(scratch); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}
