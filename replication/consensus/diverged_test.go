package consensus

import (
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/powercut"
)

// leadTermTwice lets server 1 commit entries with server 2, and then has older copies
// of 2 and 3 elect another leader for the same term. Server 1 is left stopped.
func leadTermTwice(t *testing.T) *cluster {
	c := newCluster(t)
	c.propose("add first")
	for id := uint32(1); id <= 3; id++ {
		c.stop(id)
	}
	old := map[uint32]string{1: c.dirs[1], 2: c.dirs[2], 3: c.dirs[3]}
	elect := func(a, b uint32) uint64 {
		c.dirs[a], c.dirs[b] = powercut.Copy(t, old[a]), powercut.Copy(t, old[b])
		c.start(a)
		c.start(b)
		return c.leader(a, b).CurrentTerm()
	}
	for range 20 { // an election can take several terms
		term := elect(1, 2)
		for range 10 {
			_, index := c.propose("add k")
			if err := c.groups[1].WaitApplied(deadline(t), index); err != nil {
				t.Fatal(err)
			}
		}
		steady := c.groups[1].CurrentTerm() == term
		c.stop(1)
		c.stop(2)
		if elect(2, 3) == term && steady {
			return c
		}
		c.stop(2)
		c.stop(3)
	}
	t.Fatal("the two histories never had the same term")
	return nil
}

func TestSecondLeaderOfATermIsNotFollowed(t *testing.T) {
	need.Time(t)
	for name, entries := range map[string]int{"shorter log": 0, "longer log": 30} {
		t.Run(name, func(t *testing.T) {
			c := leadTermTwice(t)
			for range entries {
				c.propose("add other")
			}
			back := c.start(1)
			if err := awaitStop(t, back); !errs.Is(err, errs.Mismatch) || !strings.HasPrefix(errs.HintOf(err), "keep") {
				t.Fatal(err)
			}
			if counter(t, back, "k") < 10 || counter(t, back, "other") != 0 {
				t.Error("its state was changed")
			}
		})
	}
}

// A leader waits longer and longer before it sends entries to a server that was away, so the digests can arrive first.
func TestOnlyCopyIsNotCalledDamaged(t *testing.T) {
	need.Time(t)
	c := leadTermTwice(t)
	for range 30 {
		c.propose("add other")
	}
	back := c.open(1, false)
	eventually(t, "three comparisons with both others", func() bool { return c.reportsFor[1].Load() > 6 || back.Err() != nil })
	c.heal(1)
	if err := awaitStop(t, back); !errs.Is(err, errs.Mismatch) || !strings.HasPrefix(errs.HintOf(err), "keep") {
		t.Fatal(err)
	}
}

func TestDivergedReplicaDoesNotStartAgain(t *testing.T) {
	c := newCluster(t)
	cfg := c.groups[2].cfg
	c.groups[2].stopDiverged("the reason")
	c.stop(2)
	if _, err := Open(cfg); !errs.Is(err, errs.Mismatch) || !strings.Contains(err.Error(), "the reason") {
		t.Fatalf("restart: %v", err)
	}
}
