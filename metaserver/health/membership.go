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
		if g.Reply != nil && len(g.Reply.Voters) > 0 && (g.Group == 0 || v.Map.Layout == nil) && !slices.Contains(g.Reply.Voters, id) {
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

// VersionRising reports whether all metadata servers support a cluster version that some have yet to apply.
// That lasts about a second in a new cluster, and after the last server has been upgraded.
func (v *View) VersionRising() bool {
	applied, supported := meta.MaxClusterVersion, meta.MaxClusterVersion
	for _, s := range v.Meta {
		if s.Reply == nil {
			return false
		}
		applied, supported = min(applied, s.Reply.ClusterVersion), min(supported, s.Reply.MaxClusterVersion)
	}
	return applied < supported
}

// GroupsBalanced reports whether no replica or leadership of a drive group is left to move.
func (v *View) GroupsBalanced() bool {
	l := v.Map.Layout
	if l == nil { // a larger cluster is about to get one, even if its version has yet to be raised
		tooOld := func(s MetaState) bool { return s.Reply != nil && s.Reply.Domain == "" }
		return len(v.Meta) <= 3 || slices.ContainsFunc(v.Meta, tooOld)
	}
	hasSurplus := func(s MetaState) bool {
		return s.Reply != nil && slices.ContainsFunc(s.Reply.Groups, func(g meta.GroupState) bool {
			return g.Group != 0 && !slices.Contains(l.Of(g.Group).Servers, s.ID)
		})
	}
	return slices.Equal(l.BalancedFor, v.Map.MetaServerIDs()) && !slices.ContainsFunc(v.Meta, hasSurplus)
}

// replicaOf returns a server's replica of a group, or nil if it has none or did not answer.
func (v *View) replicaOf(server, group uint32) *meta.GroupState {
	for _, s := range v.Meta {
		if s.ID != server || s.Reply == nil {
			continue
		}
		if i := slices.IndexFunc(s.Reply.Groups, func(g meta.GroupState) bool { return g.Group == group }); i >= 0 {
			return &s.Reply.Groups[i]
		}
	}
	return nil
}

// votersOf returns the servers on which a group depends. Replicas that are still being
// filled, or have left the group, are not among them.
func (v *View) votersOf(group uint32) (ids []uint32) {
	switch {
	case v.Map.Layout == nil || group == 0:
		for _, s := range v.Meta {
			ids = append(ids, s.ID)
		}
		return ids
	case int(group) >= len(v.Groups):
		return nil
	case v.Groups[group].Reply != nil:
		return v.Groups[group].Reply.Voters
	}
	return v.Map.Layout.Of(group).Servers
}

// addPlacement reports a drive group that has fewer replicas than the layout asks for.
func (p *problems) addPlacement(v *View, g GroupView) {
	if v.Map.Layout == nil || g.Group == 0 {
		return
	}
	voters := v.votersOf(g.Group)
	if want := min(int(v.Map.Layout.Replicas), len(v.Meta)); len(voters) < want {
		p.add(fmt.Sprintf("group %d has %d of %d replicas", g.Group, len(voters), want), "wait; they are added on metaservers that are up and have space")
	}
	remedy := "wait; it is copied from the group's leader"
	if g.Reply == nil {
		remedy = "start the group's other metaservers; if that does not help, " + originalDirectory
	}
	for _, s := range v.Meta {
		if s.Reply != nil && slices.Contains(voters, s.ID) && v.replicaOf(s.ID, g.Group) == nil {
			p.add(fmt.Sprintf("metaserver %d lacks its replica of group %d", s.ID, g.Group), remedy)
		}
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
