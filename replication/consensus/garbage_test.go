package consensus

import (
	"testing"
	"time"

	"agentdrive/replication/store"
)

func TestGarbageIsCompactedWhenQuiet(t *testing.T) {
	for stats, want := range map[store.Stats]bool{
		{Replaced: 1 << 20}:                  false,
		{Replaced: 40 << 20}:                 true,
		{Deleted: 30_000}:                    true,
		{Replaced: 40 << 20, Bytes: 1 << 30}: false,
	} {
		var w garbageWatch
		for range 2 * quietChecks {
			stats.Applied.Index += 1000
			if w.due(stats) {
				t.Fatalf("%+v: due while busy", stats)
			}
		}
		for i := 1; i <= quietChecks; i++ {
			if got := w.due(stats); got != (want && i == quietChecks) {
				t.Errorf("%+v: due is %v after %d quiet checks", stats, got, i)
			}
		}
	}
}

func TestDeletionOnAFullDiskEndsTheRest(t *testing.T) {
	start := time.Unix(0, 0)
	rest := compactionRest{until: start.Add(time.Hour), replaced: 30 << 20}
	for _, c := range []struct {
		name      string
		after     time.Duration
		replaced  int64
		low, want bool
	}{
		{"only what the last compaction could not free", time.Minute, 30 << 20, true, false},
		{"a small deletion", time.Minute, 32 << 20, true, false},
		{"a large deletion", time.Minute, 60 << 20, true, true},
		{"a large deletion with enough space", time.Minute, 60 << 20, false, false},
		{"after the pause", time.Hour, 30 << 20, false, true},
	} {
		if got := rest.isOver(start.Add(c.after), store.Stats{Bytes: 100 << 20, Replaced: c.replaced}, c.low); got != c.want {
			t.Errorf("%s: isOver is %v", c.name, got)
		}
	}
}
