package consensus

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/errs"
)

// The only founder of a group that has grown is started on an empty directory.
func TestEmptiedSoleFounderStops(t *testing.T) {
	c := newCluster(t)
	c.stop(1)
	mustPropose(t, c.leader(2, 3), "a")

	cfg, _ := singleConfig(t.TempDir())
	_, trans := raft.NewInmemTransport(addr(1))
	cfg.Transport = trans
	g, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer shutdown(t, g)
	waitLeading(t, g)
	c.trans[2].Connect(addr(1), trans)
	c.trans[3].Connect(addr(1), trans)
	eventually(t, "the founder stops", func() bool { return errs.Is(g.Err(), errs.Mismatch) })
}

func TestRemovalNeedsAWorkingMajority(t *testing.T) {
	c := newCluster(t)
	c.stop(3)
	leader := c.leader(1, 2)
	follower := 3 - leader.cfg.ID
	eventually(t, "the removal of the dead server is allowed", func() bool { return leader.CheckRemove(3) == nil })
	eventually(t, "the removal of a running one is refused", func() bool { return errs.Is(leader.CheckRemove(follower), errs.Refused) })
	if err := leader.Remove(deadline(t), 3); err != nil || len(leader.Members()) != 2 {
		t.Errorf("members %v, %v", leader.Members(), err)
	}
}

// A new leader has not heard from its followers yet.
func TestRemovalWaitsForHeartbeats(t *testing.T) {
	c := newCluster(t)
	c.stop(3)
	eventually(t, "the removal of the dead server is allowed", func() bool {
		leader := c.leader(1, 2)
		follower, seen := 3-leader.cfg.ID, &leader.followers
		seen.mu.Lock()
		p := seen.byID[follower]
		p.answered = time.Time{}
		seen.byID[follower] = p
		seen.mu.Unlock()
		return leader.CheckRemove(3) == nil
	})
}
