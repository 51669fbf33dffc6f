//go:build long

package clients

import (
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// TestEventsAfterStandby changes a drive while the sandbox that watches it is in standby.
func TestEventsAfterStandby(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--standby-after", "2s"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	do(t, c, "drive", "create", "watched")
	for _, sandbox := range []string{"editor", "watcher"} {
		do(t, c, "sandbox", "create", sandbox, "--memory", "256", "--drive", "watched=/data")
		defer do(t, c, "sandbox", "delete", sandbox)
	}
	do(t, c, "sandbox", "exec", "editor", prepareEdits)
	do(t, c, "sandbox", "exec", "watcher", "setsid "+watchEdits+" </dev/null >/events 2>&1 & until test -s /events; do sleep 0.1; done")
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	c.Eventually("standby", func() bool { return b.state("watcher") == "STANDBY" })
	do(t, c, "sandbox", "exec", "editor", makeEdits)
	for event := range strings.Lines(editEvents) {
		c.Eventually(event, func() bool {
			return strings.Contains(do(t, c, "sandbox", "exec", "watcher", "cat /events"), strings.TrimSpace(event))
		})
	}
}
