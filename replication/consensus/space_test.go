package consensus

import (
	"testing"

	"agentdrive/internal/disk"
)

// setLow makes a member low on space, though it can still write, or gives it space again.
func setLow(t *testing.T, g *Group, low bool) {
	t.Helper()
	scratch := disk.Scratch{InUse: func() int64 { return 0 }}
	if low {
		scratch.Bytes = 1 << 60
	}
	g.cfg.Reserve.SetScratch("test", scratch)
	if err := g.cfg.Reserve.Refresh(); err != nil || g.cfg.Reserve.Low() != low {
		t.Fatalf("low is %v: %v", g.cfg.Reserve.Low(), err)
	}
}

// awaitReports waits until g has acted on reports that it fetched after this call.
func awaitReports(t *testing.T, g *Group) {
	t.Helper()
	for range 2 {
		before := g.peers.Load()
		eventually(t, "new reports", func() bool { return g.peers.Load() != before })
	}
}

func TestLeaderRefusesNothingOnAnOutdatedReport(t *testing.T) {
	c := newCluster(t)
	leader, _ := c.propose("add k")
	follower := c.groups[leader.cfg.ID%3+1]
	setLow(t, follower, true)
	awaitReports(t, leader)
	setLow(t, follower, false)
	setLow(t, leader, true)
	eventually(t, "the leader hands over", func() bool {
		for id, g := range c.groups {
			if g.Health().Leading && g.OutOfSpace() {
				t.Fatalf("server %d refuses data, though two disks have space", id)
			}
		}
		return !leader.Health().Leading
	})
}

func TestLeaderRefusesDataWhileMostDisksAreLow(t *testing.T) {
	c := newCluster(t)
	leader, _ := c.propose("add k")
	follower := c.groups[leader.cfg.ID%3+1]
	setLow(t, follower, true)
	setLow(t, leader, true)
	eventually(t, "a refusal", func() bool { return c.leader(1, 2, 3).OutOfSpace() })
	setLow(t, leader, false)
	eventually(t, "the end of the refusal", func() bool { return !c.leader(1, 2, 3).OutOfSpace() })
}

func TestOnlyServerRefusesDataAtOnce(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	cfg.Reserve = disk.NewReserve(cfg.Dir, 0)
	g, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer shutdown(t, g)
	waitLeading(t, g)
	setLow(t, g, true)
	if !g.OutOfSpace() {
		t.Fatal("it accepts data")
	}
}
