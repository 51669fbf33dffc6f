package server

import (
	"context"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// A metadata server is added to group 0 first and removed from it last, so the
// members of group 0 include those of every other group. A removal is first
// committed in group 0; the leaders then carry it out, also after a crash.

// metaServers returns the members of group 0, as this server knows them.
func (s *Server) metaServers() (list []meta.ServerInfo) {
	for _, m := range s.root.group.Members() {
		list = append(list, meta.ServerInfo{ID: chunk.ServerID(m.ID), Address: m.Addr})
	}
	return list
}

func (s *Server) isRemoved(id uint32) (removed bool, err error) {
	err = s.root.view(func(v kv.View) error {
		current, err := state.StateOf(v, meta.ServerRef{Role: meta.MetaServer, ID: id})
		removed = current == meta.ServerRemoved
		return err
	})
	return removed, err
}

func (s *Server) join(ctx context.Context, q *meta.JoinCall) (*meta.JoinReply, error) {
	peer := consensus.Peer{ID: uint32(q.Server.ID), Addr: q.Server.Address}
	if peer.ID == 0 || peer.Addr == "" || len(peer.Addr) > maxText {
		return nil, errs.E("server.join", errs.Invalid, "a server needs an id above 0 and an address", nil)
	}
	h, err := s.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	if s.clusterVersion() < meta.ClusterV2 {
		return nil, errs.E("server.join", errs.Again, "", errNotUpgraded)
	}
	if removed, err := s.isRemoved(peer.ID); err != nil {
		return nil, err
	} else if removed {
		return nil, state.RemovedError(meta.ServerRef{Role: meta.MetaServer, ID: peer.ID})
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	view, err := maintenanceCluster{s}.Map(ctx, true)
	switch {
	case err != nil:
	case view.Layout != nil && q.Group != 0:
		return &meta.JoinReply{Voter: true}, nil // the balancer decides which groups it gets
	case view.Layout == nil && q.Group == 0 && view.ClusterVersion >= meta.ClusterV3 && len(view.MetaServers) > defaultReplicas:
		err = s.changeLayout(ctx, &meta.PolicyCall{}) // before the new server copies every group
	}
	if err != nil {
		return nil, err
	}
	voter, err := h.group.Join(ctx, peer)
	return &meta.JoinReply{Voter: voter}, err
}

func (s *Server) transfer(ctx context.Context, q *meta.TransferCall) (*meta.Empty, error) {
	h, err := s.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	to := q.To
	if q.From == s.cfg.ID {
		followers := slices.DeleteFunc(h.group.Health().Followers, func(f consensus.FollowerHealth) bool { return !f.Reachable || f.Lagging })
		if voters, _ := h.members(); len(voters) == 1 {
			return nil, errs.E("", errs.Refused, fmt.Sprintf("group %d has no other server", h.id), nil).WithHint("add one with --join first")
		} else if len(followers) == 0 {
			return nil, errs.E("", errs.Again, fmt.Sprintf("no other server of group %d is up to date", h.id), nil)
		}
		to = followers[int(h.id)%len(followers)].ID
	} else if q.From != 0 {
		to = s.cfg.ID
	}
	if err := h.group.TransferTo(ctx, to); err != nil || to == s.cfg.ID {
		return &meta.Empty{}, err
	}
	// The caller asks again, and gets its answer from the new leader.
	return nil, errs.E("", errs.Again, "the leadership is being transferred", nil)
}

func (m *maintainer) removeMetaServer(ctx context.Context, ref meta.ServerRef) error {
	member := slices.ContainsFunc(m.Map.MetaServers, func(s meta.ServerInfo) bool { return uint32(s.ID) == ref.ID })
	placed := m.Map.Layout != nil && slices.ContainsFunc(m.Map.Layout.Groups, func(p meta.GroupPlacement) bool {
		return slices.Contains(p.Servers, ref.ID) // also one that a recovery has dropped from group 0
	})
	switch removed := m.Map.StateOf(ref) == meta.ServerRemoved; {
	case removed && !member:
		return nil
	case !member && !placed:
		return errs.E("", errs.NotExist, "there is no "+ref.String(), nil).WithHint("see `agentdrive server list`")
	case !removed:
		if err := m.checkOtherRemovals(ref); err != nil {
			return err
		}
		if err := m.h.group.CheckRemove(ref.ID); err != nil {
			return err
		}
		if err := m.checkGroupsCanMove(ctx, ref); err != nil {
			return err
		}
		if err := m.setState(ctx, ref, meta.ServerRemoved); err != nil {
			return err
		}
	}
	text := "it is leaving the Raft groups"
	for _, f := range m.h.group.Health().Followers {
		if other := (meta.ServerRef{Role: meta.MetaServer, ID: f.ID}); !f.Reachable && other != ref && m.Map.StateOf(other) != meta.ServerRemoved {
			text += fmt.Sprintf("; that may wait until %s is started or removed", other)
		}
	}
	return errs.E("", errs.Again, text, nil)
}

// checkOtherRemovals lets servers leave one at a time. One that is down need not wait while
// a running one stays, because the earlier removal may be waiting for it.
func (m *maintainer) checkOtherRemovals(ref meta.ServerRef) (err error) {
	down, oneStays := false, false
	self := consensus.FollowerHealth{Peer: consensus.Peer{ID: m.s.cfg.ID}, Reachable: true}
	for _, voter := range append(m.h.group.Health().Followers, self) {
		switch other := (meta.ServerRef{Role: meta.MetaServer, ID: voter.ID}); {
		case other == ref:
			down = !voter.Reachable
		case m.Map.StateOf(other) == meta.ServerRemoved:
			err = errs.E("", errs.Again, other.String()+" is being removed first", nil)
		case voter.Reachable:
			oneStays = true
		}
	}
	if down && oneStays {
		return nil
	}
	return err
}

// checkGroupsCanMove refuses to remove a server that holds a group without a leader.
func (m *maintainer) checkGroupsCanMove(ctx context.Context, ref meta.ServerRef) error {
	for group := uint32(1); int(group) <= m.Map.Groups; group++ {
		servers := m.Map.Layout.Of(group).Servers
		if !slices.Contains(servers, ref.ID) {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout/2)
		err := m.s.callGroup(ctx, group, callMembers, &meta.GroupCall{Group: group}, &membersReply{})
		cancel()
		if err != nil && !errs.Is(err, errs.Again) {
			return errs.E("", errs.Refused, fmt.Sprintf("%s holds group %d, which has no leader and cannot be moved", ref, group), nil).
				WithHint(fmt.Sprintf("start a majority of its metadata servers %v first", servers))
		}
	}
	return nil
}

// dropRemoved takes removed servers out of the group that this server leads.
func (m *maintainer) dropRemoved(ctx context.Context) error {
	if m.h.id != 0 && m.s.layout() != nil {
		return nil // changeMembers adds their replacements first
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	members := m.h.group.Members()
	for _, f := range m.h.group.Health().Followers {
		if !f.Reachable { // it goes first, since the others may be needed for a majority
			members = slices.Insert(members, 0, consensus.Member{Peer: f.Peer})
		}
	}
	for _, member := range members {
		if removed, err := m.s.isRemoved(member.ID); err != nil {
			return err
		} else if !removed {
			continue
		}
		if err := m.RefreshMap(ctx, false); err != nil {
			return err
		}
		// A leader that is leaving hands over first: it loses sight of the other groups.
		for id := uint32(1); m.h.id == 0 && member.ID != m.s.cfg.ID && id <= uint32(m.Map.Groups); id++ {
			var g meta.GroupReply
			err := m.s.callGroup(ctx, id, meta.CallGroup, &meta.GroupCall{Group: id, Paged: true}, &g)
			if err != nil || slices.Contains(g.Voters, member.ID) || slices.Contains(g.Learners, member.ID) {
				return err
			}
		}
		m.s.cfg.Log.Info("removing a metadata server from the group", "group", m.h.id, "metaserver", member.ID)
		return m.h.group.Remove(ctx, member.ID)
	}
	return nil
}

// watchRemoval stops this server once it has been removed from the cluster. It then
// hears from no leader, and may have missed the entry, so it asks the others.
func (s *Server) watchRemoval() {
	self := meta.ServerRef{Role: meta.MetaServer, ID: s.cfg.ID}
	isSelf := func(info meta.ServerInfo) bool { return uint32(info.ID) == s.cfg.ID }
	for s.pause(s.ctx, maintenancePause) == nil {
		if leader, _ := s.root.group.Leader(); leader != 0 {
			continue
		}
		for _, peer := range s.metaServers() {
			var m meta.MapReply
			ctx, cancel := context.WithTimeout(s.ctx, statusTimeout)
			err := s.callAt(ctx, peer.Address, meta.CallMap, []byte("{}"), &m)
			cancel()
			if err == nil && m.Cluster == s.clusterHex() && m.StateOf(self) == meta.ServerRemoved && !slices.ContainsFunc(m.MetaServers, isSelf) {
				s.root.group.Fail(state.RemovedError(self))
				return
			}
		}
	}
}

// checkJoined refuses to start a server that has joined and lost a group since. It
// would vote without remembering its votes.
func checkJoined(cfg *Config, groups uint32) error {
	for id := uint32(0); cfg.Join == Joined && id <= groups; id++ {
		// Missing groups at the end are being added, and start with a check of their terms.
		if !hasGroup(cfg.Dir, id) && (id <= 1 || hasGroup(cfg.Dir, id+1)) {
			return errs.E("metaserver.open", errs.Refused, fmt.Sprintf("%s has lost group %d", cfg.Dir, id), nil).
				WithHint(fmt.Sprintf("run `agentdrive server remove metaserver-%d`, "+
					"then start this server with --join, a new --id and an empty --data directory", cfg.ID))
		}
	}
	return nil
}
