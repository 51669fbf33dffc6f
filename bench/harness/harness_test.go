package harness

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
)

func TestReport(t *testing.T) {
	const name = "<b>a|b"
	report := &Report{}
	table := report.addTable("Workloads", []string{name, "limit", "ext4"})
	table.chooseReferences()
	seconds := Metric{Name: "untar", Unit: "s", LowerIsBetter: true}
	for _, v := range []float64{5, 3, 4} {
		table.add(seconds, name, Sample{Value: v})
		table.add(ops("stat"), name, Sample{Value: 1000 * v})
	}
	table.add(seconds, "ext4", Sample{Value: 1})
	table.add(ops("stat"), "limit", Sample{Value: 1000})
	table.add(ops("stat"), "limit", Sample{Value: 3000})

	text := strings.Join(strings.Fields(report.Markdown()), " ")
	for _, want := range []string{
		`| Measurement | Unit | \<b>a\|b | limit | ext4 | \<b>a\|b / limit | \<b>a\|b / ext4 |`,
		"| untar | s | 4.00 ±25% | - | 1.00 | - | 0.25 |",
		"| stat | ops/s | 4,000 ±25% | 2,000 ±50% | - | 2.00 | - |",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in:\n%s", want, report.Markdown())
		}
	}
	var html strings.Builder
	if err := report.WriteHTML(&html); err != nil {
		t.Fatal(err)
	}
	if page := html.String(); strings.Contains(page, "<b>") || !strings.Contains(page, `width="80.0%"/><line y1="8" y2="8" x1="60.0%" x2="100.0%"`) {
		t.Errorf("unescaped name or wrong bar in:\n%s", page)
	}
}

func smallConfig(t *testing.T, dirs ...Dir) Config {
	return Config{Scratch: t.TempDir(), Dirs: dirs, Runs: 2, Files: 10, FileSize: 1 << 20, Duration: 10 * time.Millisecond, Progress: func(string) {}}
}

func TestFailingTargetDoesNotStopTheOthers(t *testing.T) {
	good, bad := t.TempDir(), t.TempDir()
	cfg := smallConfig(t, Dir{Name: "bad", Path: bad, Peer: t.TempDir()}, Dir{Name: "good", Path: good, Peer: good})
	cfg.Workloads = []string{"handover"}
	report, err := Run(t.Context(), cfg)
	if err == nil || !strings.Contains(err.Error(), "handover on bad") {
		t.Fatalf("a peer that shows another directory: %v", err)
	}
	results := report.Tables[0].Rows[0].Results
	if results["bad"] != nil || len(results["good"].Samples) != 2 || !strings.Contains(report.Markdown(), "incomplete") {
		t.Errorf("wrong report:\n%s", report.Markdown())
	}
	for _, dir := range []string{good, bad, cfg.Scratch} {
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("%s still has %v", dir, left)
		}
	}
}

func TestSharingOnSixteenMounts(t *testing.T) {
	dir := t.TempDir()
	cfg := smallConfig(t, Dir{Name: "a", Path: dir, Peer: dir})
	cfg.MorePeers = map[string][]string{"a": slices.Repeat([]string{dir}, 14)}
	cfg.Workloads, cfg.Runs = []string{"sharing", "sharing16", "counter16", "log16", "poll16"}, 1
	report, err := Run(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	values := map[string]float64{}
	for _, row := range report.Tables[0].Rows {
		values[row.Name] = row.Results["a"].Median.Value
	}
	const appends = "16 mounts: append 100 bytes to one file"
	slowest, all := values[appends+", slowest mount"], values[appends+", all mounts together"]
	if slowest <= 0 || slowest > all/15 {
		t.Errorf("the slowest of 16 mounts has the rate %v, and all have %v", slowest, all)
	}
	for _, name := range []string{"flock + increment of one counter, slowest mount", "append to a log, half of the mounts, polled without pause",
		"change the directory of a missing file, polled without pause: slowest reader"} {
		if values["16 mounts: "+name] <= 0 {
			t.Errorf("no rate for %q", name)
		}
	}
	const calls = "save by rename, polled every 10 ms: readers' calls"
	if p99, worst := values[calls+", p99"], values[calls+", slowest"]; p99 <= 0 || p99 > worst {
		t.Errorf("p99 is %v, and the maximum %v", p99, worst)
	}
}

func TestLostIncrementFails(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/log", []byte{2, 0, 0, 0, 0, 0, 0, 0}, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := checkCounter(outcome{dir: dir, rounds: []int{1, 2}}); err == nil || !strings.Contains(err.Error(), "2 after 3") {
		t.Errorf("got %v", err)
	}
}

func TestBadSettings(t *testing.T) {
	for want, change := range map[string]func(*Config){
		"unknown workload": func(c *Config) { c.Workloads = []string{"gti"} },
		"unknown target":   func(c *Config) { c.Targets = []string{"xfs"} },
		"given twice":      func(c *Config) { c.Dirs = append(c.Dirs, c.Dirs[0]) },
		"too small":        func(c *Config) { c.Runs = 0 },
		"two mounts":       func(c *Config) { c.Workloads = []string{"handover"} },
		"not a directory":  func(c *Config) { c.Dirs[0].Path += "/missing" },
		"no directories":   func(c *Config) { c.Sandboxes = true },
		"16 mounts":        func(c *Config) { c.Dirs[0].Peer, c.Workloads = c.Dirs[0].Path, []string{"sharing16"} },
		"128 mounts":       func(c *Config) { c.Workloads = []string{"fleet"} },
		"of its own":       func(c *Config) { c.Targets, c.Workloads = []string{"containers"}, []string{"fairness"} },
		"applies only":     func(c *Config) { c.FleetMounts = []int{2} },
		"remote targets":   func(c *Config) { c.Delay = time.Millisecond },
		"out of range":     func(c *Config) { c.Delay = -1 },
		"unknown program":  func(c *Config) { c.Targets = []string{"drive@old"} },
		"no target uses":   func(c *Config) { c.Programs = map[string]string{"old": "/bin/sh"} },
		"no such file": func(c *Config) {
			c.Targets, c.Programs = []string{"drive@old"}, map[string]string{"old": c.Scratch + "/old"}
		},
		"built-in drive": func(c *Config) { c.GrowthMounts = []int{2} },
	} {
		cfg := smallConfig(t, Dir{Name: "a", Path: t.TempDir()})
		cfg.Workloads = []string{"metadata"}
		change(&cfg)
		if _, err := Run(t.Context(), cfg); !errs.Is(err, errs.Usage) || !strings.Contains(err.Error(), want) || errs.HintOf(err) == "" {
			t.Errorf("got %v, want a usage error with %q and a hint", err, want)
		}
	}
}
