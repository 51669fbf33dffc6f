package consensus

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

// awaitFollower waits until the leader's view of a follower meets cond.
func (c *cluster) awaitFollower(what string, id uint32, cond func(FollowerHealth) bool) {
	c.t.Helper()
	eventually(c.t, what, func() bool {
		l := c.leader(1, 2, 3)
		if l.cfg.ID == id {
			_ = l.TransferLeadership(deadline(c.t)) // checked by the next round
		}
		return slices.ContainsFunc(l.Health().Followers, func(f FollowerHealth) bool { return f.ID == id && cond(f) })
	})
}

func awaitStop(t *testing.T, g *Group) error {
	t.Helper()
	eventually(t, "the replica stops", func() bool { return g.Health().Stopped != nil })
	return g.Err()
}

func TestHealthOfFollowers(t *testing.T) {
	c := newCluster(t)
	healthy := func(f FollowerHealth) bool { return f.Reachable && !f.Lagging && f.Behind == 0 }
	c.awaitFollower("healthy", 3, healthy)
	c.isolate(3, false) // it still answers calls outside Raft
	for range 5 {
		c.propose("add k")
	}
	c.awaitFollower("unreachable", 3, func(f FollowerHealth) bool { return !f.Reachable && f.Lagging && f.Behind >= 5 })
	c.heal(3)
	c.awaitFollower("healthy again", 3, healthy)
}

// loseMajority leaves an acknowledged entry on server 1 alone, which is stopped.
// Server 2 runs empty, server 3 runs without the entry.
func loseMajority(t *testing.T) (c *cluster, lastTerm uint64) {
	c = newCluster(t)
	_, index := c.propose("add first")
	if err := c.groups[3].WaitApplied(deadline(t), index); err != nil {
		t.Fatal(err)
	}
	c.stop(3)
	_, index = c.propose("add k")
	if err := c.groups[1].WaitApplied(deadline(t), index); err != nil {
		t.Fatal(err)
	}
	one := c.groups[1]
	c.stop(1)
	c.stop(2)
	if err := os.RemoveAll(c.dirs[2]); err != nil {
		t.Fatal(err)
	}
	c.start(2)
	c.start(3)
	return c, one.CurrentTerm()
}

func TestEmptyMemberDoesNotVote(t *testing.T) {
	c, _ := loseMajority(t)
	c.stop(2)
	empty := c.start(2) // its directory is no longer empty
	term := c.groups[3].CurrentTerm()
	time.Sleep(5 * empty.cfg.Tuning.Heartbeat)
	if !empty.Health().CatchingUp || c.groups[3].CurrentTerm() != term {
		t.Fatalf("an election without server 1: %+v", empty.Health())
	}
	c.start(1)
	eventually(t, "it catches up", func() bool { return !empty.Health().CatchingUp })
	c.stop(1)
	if l, _ := c.propose("add other"); counter(t, l, "k") == 0 {
		t.Fatal("an acknowledged entry is lost")
	}
}

func TestContradictedReplicaStops(t *testing.T) {
	need.Time(t)
	for name, entries := range map[string]int{"short log": 0, "long log": 30} {
		t.Run(name, func(t *testing.T) {
			c, lastTerm := loseMajority(t)
			c.stop(2)
			if err := os.Remove(filepath.Join(c.dirs[2], catchUpName)); err != nil {
				t.Fatal(err)
			}
			c.start(2)
			// The new history must be in a later term than any of server 1.
			eventually(t, "a later term", func() bool {
				l := c.leader(2, 3)
				if l.CurrentTerm() > lastTerm {
					return true
				}
				l.handOver(Peer{5 - l.cfg.ID, string(addr(5 - l.cfg.ID))})
				return false
			})
			for range entries {
				c.propose("add other")
			}
			back := c.start(1)
			if err := awaitStop(t, back); !errs.Is(err, errs.Mismatch) || !strings.HasPrefix(errs.HintOf(err), "keep") {
				t.Fatal(err)
			}
			if counter(t, back, "k") == 0 || counter(t, back, "other") != 0 {
				t.Fatal("its state was changed")
			}
		})
	}
}

func TestDivergedReplicaStops(t *testing.T) {
	c := newCluster(t)
	c.appliers[2].skips.Store(true)
	c.propose("add k")
	if err := awaitStop(t, c.groups[2]); !errs.Is(err, errs.Corrupt) || !strings.Contains(err.Error(), "servers [1 3] agree") {
		t.Fatal(err)
	}
	cfg := c.groups[2].cfg
	c.stop(2)
	if _, err := Open(cfg); !errs.Is(err, errs.Corrupt) {
		t.Fatalf("restart: %v", err)
	}
	c.propose("add k")
}

func TestDifferenceWithoutMajorityIsReported(t *testing.T) {
	c := newCluster(t)
	c.stop(3)
	c.appliers[2].skips.Store(true)
	c.propose("add k")
	for id, g := range c.groups {
		eventually(t, "a difference", func() bool { return slices.Equal(g.Health().Differs, []uint32{3 - id}) })
	}
	c.propose("add k")
}

func TestUnreadableEntryIsNotSkipped(t *testing.T) {
	dir := t.TempDir()
	g := openSingle(t, dir)
	index := mustPropose(t, g, "add k")
	g.cfg.Applier.(*counters).fails.Store(true)
	if _, _, err := g.Propose([]byte("add k")).Result(); err == nil {
		t.Fatal("acknowledged")
	}
	if err := awaitStop(t, g); !errors.Is(err, errUnreadable) || g.state.Applied().Index != index || counter(t, g, "k") != 1 {
		t.Fatalf("%v; applied %v", err, g.state.Applied())
	}
	shutdown(t, g)
	if n := counter(t, openSingle(t, dir), "k"); n != 2 {
		t.Fatalf("counter %d under a program that reads the entry", n)
	}
}

func TestOnlyServerResignsWhileFull(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	cfg.Reserve = disk.NewReserve(cfg.Dir, 0)
	g, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer shutdown(t, g)
	term := waitLeading(t, g)
	cfg.Reserve.SetNeed("test", 1<<60)
	g.Propose([]byte("add k"))
	eventually(t, "it resigns", func() bool { return !g.Health().Leading })
	cfg.Reserve.SetNeed("test", 0)
	if err := cfg.Reserve.Refresh(); err != nil {
		t.Fatal(err)
	}
	if next := waitLeading(t, g); next <= term || counter(t, g, "k") != 1 {
		t.Fatalf("term %d after %d, counter %d", next, term, counter(t, g, "k"))
	}
}

func TestFullLeaderYieldsAndRecovers(t *testing.T) {
	c := newCluster(t)
	full, _ := c.propose("add k")
	need := func(bytes int64) {
		full.cfg.Reserve.SetNeed("test", bytes)
		if err := full.cfg.Reserve.Refresh(); err != nil {
			t.Fatal(err)
		}
	}
	need(1 << 60)
	full.Propose([]byte("add k")) // blocks Raft's main loop
	c.leader(full.cfg.ID%3+1, (full.cfg.ID+1)%3+1)
	l, index := c.propose("add k")
	if h := full.Health(); !h.DiskFull || !h.LowSpace || l == full {
		t.Fatalf("%+v", h)
	}
	need(0)
	if err := full.WaitApplied(deadline(t), index); err != nil {
		t.Fatal(err)
	}
}
