package consensus

import (
	"testing"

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
