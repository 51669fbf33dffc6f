package consensus

import (
	"strings"
	"testing"

	"agentdrive/replication/store"
)

func TestLogIsBoundedInBytes(t *testing.T) {
	const entries, size = 40, 64 << 10
	dir := t.TempDir()
	open := func(limit uint64) *Group {
		cfg, _ := singleConfig(dir)
		cfg.Tuning.TrailingLogs, cfg.Tuning.SnapshotEvery, cfg.Tuning.TrailingBytes = 0, 0, limit
		cfg.Tuning.MemTable = 16 << 20 // it does not fill
		g, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		waitLeading(t, g)
		return g
	}
	fill := func(g *Group, n int) {
		for range n {
			mustPropose(t, g, "inc a %s", strings.Repeat("x", size))
		}
	}
	g := open(0)
	fill(g, entries)
	shutdown(t, g)

	g = open(8 * size)
	defer shutdown(t, g)
	for _, n := range []int{1, entries} { // first the entries from before the start
		fill(g, n)
		eventually(t, "a short log", func() bool {
			first, last, err := g.logRange()
			return err == nil && last-first < 12
		})
	}
	first, last, _ := g.logRange()
	if durable, err := g.state.Durable(); err != nil || first > durable+1 || last-first < 6 || counter(t, g, "a") != 2*entries+1 {
		t.Errorf("the log has entries %d to %d, and the state is durable up to %d: %v", first, last, durable, err)
	}
}

func TestLogSizesFollowConflictsAndSnapshots(t *testing.T) {
	var s logSizes
	for _, step := range []struct{ index, entries, excess uint64 }{{5, 1, 0}, {6, 2, 0}, {7, 2, 5}, {6, 2, 0}, {90, 1, 0}, {3, 1, 0}} {
		s.note(step.index, 10)
		if entries, excess := s.newest(25); entries != step.entries || excess != step.excess {
			t.Errorf("%+v: got %d and %d", step, entries, excess)
		}
	}
}

func TestReplayIsBounded(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	g, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer shutdown(t, g)
	waitLeading(t, g)
	index := mustPropose(t, g, "inc a")
	for _, applied := range []uint64{maxReplay, maxReplay + index} { // as if that many had followed
		err := boundReplay(g.state, store.Stats{Applied: store.Applied{Index: applied}}, g.cfg.Reserve)
		durable, durableErr := g.state.Durable()
		if err != nil || durableErr != nil || (durable >= index) != (applied > maxReplay) {
			t.Errorf("after %d entries, %d are durable: %v, %v", applied, durable, err, durableErr)
		}
	}
}
