package roles

import (
	"context"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Drain implements cli.Membership.
func (c *connection) Drain(ctx context.Context, call meta.DrainCall) error {
	return c.mc.Leader(ctx, 0, meta.CallDrain, &call, &meta.Empty{})
}

// Remove implements cli.Membership.
func (c *connection) Remove(ctx context.Context, call meta.RemoveCall) error {
	if _, err := c.mc.Map(ctx); err != nil { // the server that we know may be the one to go
		return err
	}
	return c.mc.Leader(ctx, 0, meta.CallRemove, &call, &meta.Empty{})
}

// SetPolicy implements cli.Membership.
func (c *connection) SetPolicy(ctx context.Context, call meta.PolicyCall) error {
	return c.mc.Leader(ctx, 0, meta.CallSetPolicy, &call, &meta.Empty{})
}

// TransferLeadership implements cli.Membership.
func (c *connection) TransferLeadership(ctx context.Context, to uint32) error {
	m, err := c.mc.Map(ctx)
	if err != nil {
		return err
	}
	for group := uint32(0); group <= uint32(m.Groups); {
		err := c.mc.Leader(ctx, group, meta.CallTransfer, &meta.TransferCall{Group: group, To: to}, &meta.Empty{})
		if err == nil {
			group++
		} else if !errs.Is(err, errs.Again) || pause(ctx, pollPause) != nil {
			return err
		}
	}
	return nil
}

// metaMembership describes a metadata server's part in the Raft groups.
func (v *View) metaMembership(id uint32) string {
	if v.Map.StateOf(meta.ServerRef{Role: meta.MetaServer, ID: id}) == meta.ServerRemoved {
		return "leaving"
	}
	for _, g := range v.Groups {
		// The first release reports no voters.
		if g.Reply != nil && len(g.Reply.Voters) > 0 && !slices.Contains(g.Reply.Voters, id) {
			return "joining"
		}
	}
	return string(meta.ServerActive)
}

// rebalance sums up the groups' reports.
func (v *View) rebalance() (sum cli.Rebalance) {
	for _, g := range v.Groups {
		if g.Reply == nil || g.Reply.Rebalance == nil || g.Reply.Rebalance.Blocks == 0 {
			continue
		}
		r := g.Reply.Rebalance
		sum.Blocks, sum.Bytes = sum.Blocks+r.Blocks, sum.Bytes+r.Bytes
		if r.Blocked != "" {
			sum.Blocked = r.Blocked
		} else if r.BytesPerSecond > 0 {
			sum.SecondsLeft = max(sum.SecondsLeft, r.Bytes/r.BytesPerSecond+1)
		}
	}
	return sum
}

// addMembership reports changes of the metadata servers that are not complete.
func (p *problems) addMembership(v *View) {
	if v.Outdated {
		p.add("the servers of the cluster are changing", waitForRaft)
	}
	before := len(*p)
	for _, s := range v.Meta {
		switch v.metaMembership(s.ID) {
		case "joining":
			p.add(fmt.Sprintf("metaserver %d has not finished joining", s.ID), fmt.Sprintf("wait, or give up with `agentdrive server remove metaserver-%d`", s.ID))
		case "leaving":
			p.add(fmt.Sprintf("metaserver %d is being removed", s.ID), waitForRaft)
		}
	}
	if len(*p) == before && len(v.Map.MetaServers) == 2 {
		p.add("there are 2 metaservers, and the cluster stops if either fails", "start a third with --join")
	}
}

// addMisplaced reports blocks that have too few copies until they are moved.
func (p *problems) addMisplaced(v *View, g *meta.GroupReply) {
	r := g.Rebalance
	if r == nil {
		return
	}
	remedy := waitForRepair
	if r.Blocked != "" {
		remedy = "moving is blocked: " + r.Blocked
	}
	switch {
	case r.MapVersion < v.Map.Version:
		p.add(fmt.Sprintf("group %d is checking where its blocks belong", g.Group), waitForRaft)
	case r.RaisingCopies:
		p.add("mounts that have not yet learned of the change may still write single copies", waitForRaft)
	case r.Underreplicated > 0:
		p.add(fmt.Sprintf("group %d has %d blocks with fewer than %d copies, or without all their shards", g.Group, r.Underreplicated, v.Map.Copies), remedy)
	}
	for _, s := range v.Chunks {
		if n := r.Leaving[chunk.ServerID(s.ID)]; n > 0 && s.Status == nil {
			p.add(fmt.Sprintf("group %d is replacing %d copies that were on chunkserver %d", g.Group, n, s.ID), remedy)
		}
	}
}
