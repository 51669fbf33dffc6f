//go:build long

package clients

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// logOf asks one replica for the log of the agent or job named ticker, oldest line first.
func (b bl) logOf(replica, kind, which string) (lines []string) {
	type line struct {
		Timestamp time.Time
		Message   string
	}
	var pages map[string]struct{ Logs []line }
	b.ask("GET", "http://"+replica+":7400/v0/observability/logs?workloadIds=ticker&limit=1000&resourceType="+kind+"&type="+which, "", &pages)
	for _, l := range slices.SortedFunc(slices.Values(pages["ticker"].Logs), func(a, b line) int { return a.Timestamp.Compare(b.Timestamp) }) {
		lines = append(lines, l.Message)
	}
	return lines
}

func ticksIn(log []string) (ticks []int) {
	for _, line := range log {
		_, number, _ := strings.Cut(line, "tick ")
		if n, err := strconv.Atoi(number); err == nil {
			ticks = append(ticks, n)
		}
	}
	return ticks
}

// logsSurvive replaces the leader twice, while an agent and a job count: once in order, and
// once without a packet to tell of it.
func logsSurvive(t *testing.T, k *kube, c *cluster.Cluster) {
	for kind, settings := range map[string]string{"agent": "minScale = 1", "job": "timeout = 3600"} {
		do(t, c, "deploy", projectDir(t, map[string]string{
			"Dockerfile":  "FROM busybox\nCMD httpd -p ${PORT:-80}; i=0; while sleep 1; do echo tick $((i += 1)); done",
			"blaxel.toml": "type = '" + kind + "'\nname = 'ticker'\nruntime = {memory = 128, " + settings + "}",
		}))
		defer do(t, c, kind, "delete", "ticker")
	}
	b, kinds := bl{t: t, env: read[map[string]string](t, c, "env")}, []string{"agents", "jobs"}
	b.ask("POST", b.env["BL_API_URL"]+"/jobs/ticker/executions", `{"tasks": [{}]}`, nil)
	awaitTicks := func(replica string, more int) {
		for _, kind := range kinds {
			want := len(ticksIn(b.logOf(replica, kind, "all"))) + more
			for start := time.Now(); len(ticksIn(b.logOf(replica, kind, "all"))) < want; time.Sleep(time.Second) {
				if time.Since(start) > 2*time.Minute {
					t.Fatalf("%s: the log does not grow: %q", kind, b.logOf(replica, kind, "all"))
				}
			}
		}
	}
	const deletePod = `kubectl -n storage delete pod --field-selector "status.podIP=$1"`
	for _, lost := range []bool{false, true} {
		leader, next := k.leader(t)
		awaitTicks(leader, 1)
		before := map[string][]string{}
		for _, kind := range kinds {
			before[kind] = b.logOf(leader, kind, "all")
		}
		if lost {
			awaitTicks(leader, 5) // the copy lags
			k.sh(t, `nsenter --net --target "$1" ip link set eth0 down`, k.replicaPID(t, leader))
			http.DefaultClient.CloseIdleConnections() // one to that pod would hang a later request
			k.until(t, `curl -sfm 5 "$1:7400/healthz" | grep leader`, next)
		} else {
			k.sh(t, deletePod, leader)
			next, _ = k.leader(t) // the replacement may have won
		}
		for kind, want := range before {
			if got := b.logOf(next, kind, "all"); !slices.Equal(got[:min(len(got), len(want))], want) {
				t.Errorf("%s, lost=%v: the new leader has %q, but the old one had %q", kind, lost, got, want)
			}
			if got := b.logOf(next, kind, "build"); !strings.Contains(strings.Join(got, "\n"), "Pushing image") {
				t.Errorf("%s, lost=%v: the build's log is %q", kind, lost, got)
			}
		}
		awaitTicks(next, 2)
		for _, kind := range kinds {
			ticks := ticksIn(b.logOf(next, kind, "all"))
			t.Logf("%s, lost=%v: %d of %d lines", kind, lost, len(ticks), slices.Max(ticks))
			if !slices.IsSorted(ticks) || len(slices.Compact(slices.Clone(ticks))) != len(ticks) {
				t.Errorf("%s, lost=%v: lines are repeated: %v", kind, lost, ticks)
			}
		}
		if lost {
			k.sh(t, deletePod, leader)
		}
	}
	k.leader(t)
}
