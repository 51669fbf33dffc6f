package consensus

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/errs"
)

// promoteLag is how many committed entries a learner may lack when it becomes a voter.
const promoteLag = 256

// Member is a server in a group's configuration.
type Member struct {
	Peer
	Voter bool // otherwise a learner
}

// Members returns the latest configuration in this server's log.
func (g *Group) Members() []Member {
	f := g.raft.GetConfiguration()
	if f.Error() != nil { // never: the library answers from memory
		return nil
	}
	var out []Member
	for _, s := range f.Configuration().Servers {
		out = append(out, Member{Peer{parseID(s.ID), string(g.cfg.resolve(s.ID, s.Address))}, s.Suffrage == raft.Voter})
	}
	return out
}

// MembersCommitted reports whether this server has applied the configuration that Members returns.
func (g *Group) MembersCommitted() bool {
	v, err := g.View()
	if err != nil {
		return false
	}
	defer v.Release()
	applied, err := describe(v)
	return err == nil && slices.Equal(raft.DecodeConfiguration(applied.Config).Servers, g.raft.GetConfiguration().Configuration().Servers)
}

func (g *Group) member(id uint32) (Member, bool) {
	for _, m := range g.Members() {
		if m.ID == id {
			return m, true
		}
	}
	return Member{}, false
}

// voters lists the voting members of the latest configuration.
func (g *Group) voters() (voters []Peer) {
	for _, m := range g.Members() {
		if m.Voter {
			voters = append(voters, m.Peer)
		}
	}
	return voters
}

// Join adds p as a learner, and on a later call promotes it if it has caught up.
// Only on the leader.
func (g *Group) Join(ctx context.Context, p Peer) (voter bool, err error) {
	const op = "consensus.join"
	for _, m := range g.Members() {
		if (m.ID == p.ID) != (m.Addr == p.Addr) {
			return false, errs.E(op, errs.Exist, fmt.Sprintf("metaserver-%d at %s is already a member", m.ID, m.Addr), nil).
				WithHint(fmt.Sprintf("use another --id and --listen, or first run `agentdrive server remove metaserver-%d`", m.ID))
		}
	}
	m, known := g.member(p.ID)
	if m.Voter {
		return true, nil
	}
	commit := g.raft.CommitIndex()
	last, err := g.cfg.Terms.AskLast(ctx, p)
	switch {
	case err != nil:
		return false, errs.E(op, errs.Again, "the leader cannot reach "+p.Addr, err)
	case !known:
		return false, g.await(ctx, op, g.raft.AddNonvoter(serverID(p.ID), raft.ServerAddress(p.Addr), 0, 0))
	case last == 0 || last+promoteLag < commit || g.mayBeCatchingUp(ctx, p):
		return false, nil
	}
	err = g.AddVoter(ctx, p)
	return err == nil, err
}

// mayBeCatchingUp is false if a learner says that it would vote, or is too old to say. One that does not
// answer may just have deleted an empty replica. As the second voter, it would stop the group for good.
func (g *Group) mayBeCatchingUp(ctx context.Context, p Peer) bool {
	source, ok := g.cfg.Terms.(ReportPeers)
	if !ok {
		return false
	}
	report, err := source.AskReport(ctx, p)
	return report.CatchingUp || err != nil && !errs.Is(err, errs.Unsupported)
}

// CheckRemove fails with errs.Refused if the group would lack a working majority
// without a member. Only on the leader. It waits before it refuses, because a new
// leader needs a few heartbeats to learn that its followers are up to date.
func (g *Group) CheckRemove(id uint32) error {
	heartbeat := g.cfg.Tuning.Heartbeat
	for deadline := time.Now().Add(staleHeartbeats * heartbeat); ; time.Sleep(heartbeat / 10) {
		if err := g.checkMajorityWithout(id); !errs.Is(err, errs.Refused) || time.Now().After(deadline) {
			return err
		}
	}
}

func (g *Group) checkMajorityWithout(id uint32) error {
	const op = "consensus.remove"
	health := g.Health()
	if !health.Leading {
		return g.notLeader(op)
	}
	var left, working int
	for _, f := range append(health.Followers, FollowerHealth{Peer: Peer{ID: g.cfg.ID}, Reachable: true}) {
		if f.ID == id {
			continue
		}
		left++
		if f.Reachable && !f.Lagging && !slices.Contains(g.peers.Load().catchingUp, f.ID) {
			working++
		}
	}
	if working <= left/2 {
		return errs.E(op, errs.Refused,
			fmt.Sprintf("without metaserver-%d, group %d would have %d working voters of %d, which is not a majority",
				id, g.cfg.Group, working, left), nil).
			WithHint("start the metadata servers that are down, or add one with --join first")
	}
	return nil
}

// Remove takes a member out of the group if CheckRemove allows it. A leader that
// is asked to remove itself only transfers its leadership.
func (g *Group) Remove(ctx context.Context, id uint32) error {
	if err := g.CheckRemove(id); err != nil {
		return err
	}
	if id == g.cfg.ID {
		return g.TransferLeadership(ctx)
	}
	return g.RemoveServer(ctx, id)
}

// TransferTo makes a voter the leader. Only on the leader.
func (g *Group) TransferTo(ctx context.Context, id uint32) error {
	const op = "consensus.transfer"
	m, _ := g.member(id)
	switch {
	case !m.Voter:
		return errs.E(op, errs.NotExist, fmt.Sprintf("metaserver-%d is not a voter of group %d", id, g.cfg.Group), nil).WithHint("see `agentdrive server list`")
	case id == g.cfg.ID:
		return nil
	case slices.ContainsFunc(g.Health().Followers, func(f FollowerHealth) bool { return f.ID == id && !f.Reachable }):
		// A transfer holds up all proposals until it times out.
		return errs.E(op, errs.Again, fmt.Sprintf("the leader of group %d cannot reach metaserver-%d", g.cfg.Group, id), nil)
	case g.followers.get(id, g.CurrentTerm()).missedTransfer():
		// In the library, a second transfer to a follower whose disk hangs would not even time out.
		return errs.E(op, errs.Again, fmt.Sprintf("metaserver-%d has not caught up with group %d", id, g.cfg.Group), nil)
	}
	g.transfers.Add(1)
	defer g.transfers.Add(-1)
	err := g.await(ctx, op, g.raft.LeadershipTransferToServer(serverID(id), raft.ServerAddress(m.Addr)))
	if err != nil {
		g.followers.noteFailedTransfer(id)
	}
	return err
}

func (g *Group) soleVoter() bool {
	voters := g.voters()
	return len(voters) == 1 && voters[0].ID == g.cfg.ID
}

// campaign starts an election without waiting for the heartbeat timeout.
func (g *Group) campaign() {
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	select {
	case g.trans.incoming <- raft.RPC{Command: req, RespChan: make(chan raft.RPCResponse, 1)}:
	case <-g.ctx.Done():
	}
}

// checkLeader stops a replica that leads a group of one while another server
// claims to lead it. The group has grown, and this server has been started empty
// with its original configuration.
func (g *Group) checkLeader(header raft.RPCHeader, term uint64) error {
	select {
	case <-g.started:
	default:
		return nil
	}
	id := parseID(raft.ServerID(header.ID))
	if len(g.cfg.Bootstrap) != 1 || term < g.CurrentTerm() || !g.soleVoter() || id == 0 {
		return nil
	}
	g.failed(errs.E("consensus.follow", errs.Mismatch, fmt.Sprintf("this server formed a new cluster, but metaserver-%d leads an existing one", id), nil).
		WithHint(fmt.Sprintf("run `agentdrive server remove metaserver-%d`, "+
			"then start this server with --join, a new --id and an empty --data directory", g.cfg.ID)))
	return g.Err()
}
