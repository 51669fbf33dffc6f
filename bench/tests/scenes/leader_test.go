package scenes

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

var failures = flag.Int("failures", 1, "times that the leader fails in each way in TestLeaderFails")

// The metadata leader is killed, stands still, is cut off, and returns, under
// two busy mounts: leases are reclaimed, nothing is stale or lost. The table
// shows the longest time between two answers of a mount around each failure.
func TestLeaderFails(t *testing.T) {
	s := start(t, cluster.Options{Nodes: 3, Apart: true})
	s.Mount("demo", "idle") // a new leader waits for its leases, too
	a, b := s.busy()
	table := []string{"| leader | times | without service, median | longest |", "|---|---|---|---|"}
	for _, how := range []struct {
		name string
		fail func(cluster.Server) (back func())
	}{
		{"killed", s.Kill},
		{"stopped", func(leader cluster.Server) func() {
			s.Signal(leader, syscall.SIGSTOP)
			return func() { s.Signal(leader, syscall.SIGCONT) }
		}},
		{"cut off", func(leader cluster.Server) func() { return s.Cut(leader.Pid) }},
	} {
		var gaps []time.Duration
		for range *failures {
			leader := s.Leader()
			s.goesOn(a, b)
			a.gap()
			b.gap()
			back := how.fail(leader)
			s.Eventually("another leader", func() bool { return s.Leader().ID != leader.ID })
			s.goesOn(a, b)
			back()
			s.WaitFor("healthy")
			s.goesOn(a, b)
			gaps = append(gaps, a.gap(), b.gap())
		}
		slices.Sort(gaps)
		median, longest := gaps[len(gaps)/2], gaps[len(gaps)-1]
		table = append(table, fmt.Sprintf("| %s | %d | %.2f s | %.2f s |", how.name, *failures, median.Seconds(), longest.Seconds()))
		if longest > stepLimit {
			t.Errorf("leader %s: %v without service", how.name, longest)
		}
	}
	t.Logf("\n%s", strings.Join(table, "\n"))
	s.finish(a, b)
}
