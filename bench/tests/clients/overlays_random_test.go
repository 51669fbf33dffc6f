package clients

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

var (
	overlaySeed   = flag.Uint64("overlay.seed", 1, "the seed of TestOverlayKills")
	overlayRounds = flag.Int("overlay.rounds", 4, "its number of interrupted commits")
)

// randomChanges returns a script that changes a small set of paths. Many of its commands fail, which changes nothing.
func randomChanges(r *rand.Rand, n int) string {
	path := func() string {
		names := make([]string, 1+r.IntN(3))
		for i := range names {
			names[i] = []string{"src", "deep", "a", "b", "link"}[r.IntN(5)]
		}
		return strings.Join(names, "/")
	}
	var script strings.Builder
	for range n {
		command := []string{
			"mkdir -p FROM", "mkdir -p FROM", "echo N >>FROM", "seq N >FROM", "truncate -s N FROM", "mv -T FROM TO", "mv -T FROM TO",
			"ln FROM TO", "ln -sT missing/N FROM", "rm FROM", "rm -r FROM/TO", "chmod 750 FROM", "chown -h N FROM", "cp -aT FROM TO",
		}[r.IntN(14)]
		command = strings.NewReplacer("FROM", path(), "TO", path(), "N", fmt.Sprint(r.IntN(60000))).Replace(command)
		fmt.Fprintf(&script, "{ %s; } 2>/dev/null || true\n", command)
	}
	return script.String()
}

// TestOverlayKills kills a daemon during each commit of random changes. The fork must then have all of them or none, and all after the next commit.
func TestOverlayKills(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Nodes: 3, Platform: []string{}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	r := rand.New(rand.NewPCG(*overlaySeed, 0))
	p := newOverlayProject(t, c, "gamble")
	p.run(p.name, randomChanges(r, 60))
	try := p.start("try", "")
	p.commit(try)
	for round := range *overlayRounds {
		before := p.run(try, describeTree)
		p.run(try, randomChanges(r, 60)+fmt.Sprintf("mkdir many%d; cd many%[1]d; seq 500 | split -l 1", round))
		after := p.run(try, describeTree)
		victim := []func() int{
			func() int { return read[cluster.Status](t, c, "status").ControlPlane.Pid },
			func() int { return c.Leader().Pid },
			func() int { return baseDaemon(t, c) },
		}[round%3]()
		committed := make(chan cluster.Result)
		go func() { committed <- c.Run("sandbox", "commit", try) }()
		time.Sleep(time.Duration(r.IntN(300)) * time.Millisecond) // chooses the moment of the kill; the checks hold for any moment
		must(t, syscall.Kill(victim, syscall.SIGKILL))
		result := <-committed
		c.Gone(victim)
		c.WaitFor("healthy")
		if got := p.inDrive(try, describeTree); got != after && (got != before || result.Code == 0) {
			t.Fatalf("round %d: %v\nThe fork has\n%s\nThe overlay had\n%s\nand now has\n%s", round, result, got, before, after)
		}
		p.commit(try)
	}
}
