package sim

import (
	"testing"

	"agentdrive/internal/testing/need"
)

func TestSeedsOfBlanketLeases(t *testing.T) {
	need.Time(t)
	if *seedFlag != 0 {
		return // TestSeeds runs it
	}
	sum := runSeeds(t, firstBlanketSeed+*firstFlag, seedsUsual()/2)
	for what, n := range map[string]int{
		"blanket leases": sum.blanketLeases, "pins on orphans": sum.blanketPins, "recalls of the blanket lease": sum.blanketRecalls,
		"drive leases": sum.driveLeases, "elections": sum.Elections, "rollbacks of cached files": sum.rolledBack,
	} {
		if n == 0 {
			t.Errorf("the seeds have no %s", what)
		}
	}
}
