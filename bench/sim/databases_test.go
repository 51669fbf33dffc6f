package sim

import (
	"testing"

	"agentdrive/internal/testing/need"
)

// TestSeedsOfDatabases runs one seed of that workload for every ten of TestSeeds.
func TestSeedsOfDatabases(t *testing.T) {
	need.Time(t)
	if *seedFlag != 0 {
		return // TestSeeds runs it
	}
	sum := runSeeds(t, firstDatabaseSeed+*firstFlag, max(seedsUsual()/10, 40))
	for what, n := range map[string]int{
		"commits": sum.commits, "recoveries": sum.recoveries, "refused writebacks": sum.refusedWritebacks, "evictions": sum.Evictions,
		"repeated writebacks": sum.repeatedWritebacks,
	} {
		if n == 0 {
			t.Errorf("the seeds have no %s", what)
		}
	}
}
