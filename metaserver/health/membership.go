package health

import (
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// MetaMembership describes a metadata server's part in the Raft groups.
func (v *View) MetaMembership(id uint32) string {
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

// addMembership reports changes of the metadata servers that are not complete.
func (p *problems) addMembership(v *View) {
	if v.Outdated {
		p.add("the servers of the cluster are changing", waitForRaft)
	}
	before := len(*p)
	for _, s := range v.Meta {
		switch v.MetaMembership(s.ID) {
		case "joining":
			p.add(fmt.Sprintf("metaserver %d has not finished joining", s.ID),
				fmt.Sprintf("wait, or give up with `agentdrive server remove metaserver-%d`", s.ID))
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
