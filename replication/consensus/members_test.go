package consensus

import (
	"io"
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

// A server may delete its replica between the leader's two questions.
func TestLearnerThatDoesNotReportIsNotPromoted(t *testing.T) {
	c := newCluster(t)
	c.stop(3)
	eventually(t, "the removal", func() bool { return c.leader(1, 2).RemoveServer(deadline(t), 3) == nil })
	c.start(3)
	learner := Peer{ID: 3, Addr: string(addr(3))}
	c.reportErr.Store(errs.E("", errs.NotLeader, "the group is not on this server", nil))
	for answered := 0; answered < 2; { // the first call adds the learner
		voter, err := c.leader(1, 2).Join(deadline(t), learner)
		if voter {
			t.Fatal("it was promoted")
		} else if err == nil {
			answered++
		} else if !errs.Is(err, errs.NotLeader) && !errs.Is(err, errs.Again) {
			t.Fatal(err)
		}
	}
	c.reportErr.Store(errs.E("", errs.Unsupported, "an older release", nil))
	eventually(t, "the promotion of a server that lacks the call", func() bool {
		voter, _ := c.leader(1, 2, 3).Join(deadline(t), learner)
		return voter
	})
}

// A server that gets a group back has forgotten its votes, also after a restart.
func TestPreparedReplicaDoesNotVoteBeforeItHasCaughtUp(t *testing.T) {
	c := newCluster(t)
	c.stop(3)
	leader, index := c.propose("a")
	term, behind := leader.CurrentTerm(), 3-leader.cfg.ID
	c.stop(leader.cfg.ID)
	c.dirs[3] = t.TempDir() + "/group"
	if err := PrepareReplica(c.dirs[3], term); err != nil {
		t.Fatal(err)
	}
	c.start(3)
	c.stop(3)
	g := c.start(3)
	eventually(t, "it knows the term", func() bool { return g.trans.mayFollow(term, 0, 0) == nil })
	if g.trans.mayVote() == nil || g.trans.mayFollow(term-1, 0, 0) == nil || g.Untouched() {
		t.Errorf("it would elect server %d, follow an earlier leader, or pass for unprepared", behind)
	}
	c.start(leader.cfg.ID)
	eventually(t, "it votes", func() bool { return g.trans.mayVote() == nil })
	if g.LastIndex() < index {
		t.Errorf("it votes with a log that ends at %d, before %d", g.LastIndex(), index)
	}
}

// slowSnapshots runs a function in place of sending a snapshot.
type slowSnapshots struct {
	raft.Transport
	meanwhile func()
}

func (s slowSnapshots) InstallSnapshot(raft.ServerID, raft.ServerAddress, *raft.InstallSnapshotRequest, *raft.InstallSnapshotResponse, io.Reader) error {
	s.meanwhile()
	return errCut
}

func TestLogIsKeptWhileASnapshotIsSent(t *testing.T) {
	dir := t.TempDir()
	g := openSingle(t, dir)
	index, last := mustPropose(t, g, "a"), mustPropose(t, g, "b")
	shutdown(t, g) // makes both durable
	g = openSingle(t, dir)
	cut := func() (first uint64) {
		if err := g.log.DeleteRange(1, last); err != nil {
			t.Fatal(err)
		}
		first, _ = g.log.FirstIndex()
		return first
	}
	sender := &transport{g: g, Transport: slowSnapshots{meanwhile: func() {
		if first := cut(); first != index {
			t.Errorf("the log begins at %d while a snapshot at %d is being sent", first, index)
		}
	}}}
	_ = sender.InstallSnapshot("2", "two", &raft.InstallSnapshotRequest{LastLogIndex: index}, nil, nil)
	eventually(t, "the log is cut after the failure", func() bool { return cut() > index })
}
