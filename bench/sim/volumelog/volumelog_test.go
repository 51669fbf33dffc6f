package volumelog

import (
	"testing"

	"agentdrive/internal/testing/testsize"
)

func TestFlushedWritesSurvive(t *testing.T) {
	counts := map[string]int{}
	for seed := range testsize.Of(300, 20_000) {
		if failure := simulate(uint64(seed), "", counts); failure != "" {
			t.Fatalf("seed %d: %s", seed, failure)
		}
	}
	t.Log(counts)
	for _, event := range []string{"replayed changes", "resumed holders", "checks by a backup", "checks by the thief"} {
		if counts[event] == 0 {
			t.Errorf("the schedules had no %s", event)
		}
	}
}

func TestBrokenRulesAreNoticed(t *testing.T) {
	for _, rule := range []string{
		"seal", "replay", "predecessor", "folded record", "all members", "update order", "wait for recovery",
		"sync before trim", "trim at a large flush", "close after takeover", "fail after replay",
	} {
		t.Run(rule, func(t *testing.T) {
			for seed := range uint64(3000) {
				if failure := simulate(seed, rule, map[string]int{}); failure != "" {
					t.Logf("seed %d: %s", seed, failure)
					return
				}
			}
			t.Error("no schedule fails without the rule")
		})
	}
}

// Few schedules repeat the opening of a log just after a member has lost its disk.
func TestRepeatedOpenAfterLostDisk(t *testing.T) {
	const seed = 14853
	if simulate(seed, "start once", map[string]int{}) == "" {
		t.Error("the schedule passes without the rule")
	}
	if failure := simulate(seed, "", map[string]int{}); failure != "" {
		t.Error(failure)
	}
}
