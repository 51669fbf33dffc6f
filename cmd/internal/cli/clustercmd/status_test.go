//go:build linux

package clustercmd

import (
	"strings"
	"testing"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
)

func TestStatusShowsRebalancing(t *testing.T) {
	var out strings.Builder
	st := admin.Status{Healthy: true, Rebalance: admin.Rebalance{Blocks: 3, Bytes: 2048, SecondsLeft: 90}}
	if err := printStatus(&cli.App{Stdout: &out}, &st); err != nil {
		t.Fatal(err)
	}
	if want := "rebalancing: 3 blocks (2.0 KiB) left to move, about 1m30s\n"; !strings.Contains(out.String(), want) {
		t.Errorf("status lacks %q:\n%s", want, &out)
	}
}

func TestStatusTellsIsolation(t *testing.T) {
	const one, all = "image read through a loop device", "memory limit not enforced"
	var b strings.Builder
	printPlane(&b, plane.State{Sandboxes: []plane.Sandbox{
		{Name: "one", State: "running", Isolation: "container", Weaker: []string{one, all}},
		{Name: "two", State: "running", Isolation: "container", Weaker: []string{all}},
	}})
	if want := "  weaker here: " + one + " (one)\n  weaker here: " + all + "\n"; !strings.HasSuffix(b.String(), want) {
		t.Errorf("%s\nwant at the end:\n%s", &b, want)
	}
}
