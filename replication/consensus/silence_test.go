package consensus

import (
	"testing"
	"time"
)

// Members whose leader fell silent look at it one after the other, the one with the
// longest log last.
func TestElectionRanks(t *testing.T) {
	c := newCluster(t)
	l, _ := c.propose("add a")
	var rest []*Group // by number
	for id := range uint32(3) {
		if g := c.groups[id+1]; g != l {
			rest = append(rest, g)
		}
	}
	first, second := rest[0], rest[1]
	wantRanks := func(what string, a, b time.Duration) {
		t.Helper()
		eventually(t, what, func() bool { return first.rank() == a && second.rank() == b })
	}
	wantRanks("equal logs: by number", 0, 1)
	c.isolate(second.cfg.ID, false)
	for range 10 {
		c.propose("add a")
	}
	wantRanks("the second is behind", 1, 0)
	c.isolate(second.cfg.ID, true)
	wantRanks("neither answers", 0, 0)
	c.heal(second.cfg.ID)
	wantRanks("it has caught up", 0, 1)
	for _, g := range rest {
		g.look() // too soon: the leader was heard
	}
	if l2, _ := c.propose("add a"); l2 != l {
		t.Error("a leader that speaks was replaced")
	}
}
