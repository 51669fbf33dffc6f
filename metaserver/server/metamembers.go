package server

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// metaMembers adds and removes metadata servers.
//
// A metadata server is added to group 0 first and removed from it last, so the
// members of group 0 include those of every other group. A removal is first
// committed in group 0; the leaders then carry it out, also after a crash.
type metaMembers struct {
	cfg        *Config
	background *background
	replicas   *replicaSet
	router     *router
	balancer   *balancer

	removing sync.Mutex // held from checking the removal of a server until it is recorded
}

func (m *metaMembers) join(ctx context.Context, q *meta.JoinCall) (*meta.JoinReply, error) {
	peer := consensus.Peer{ID: uint32(q.Server.ID), Addr: q.Server.Address}
	if peer.ID == 0 || peer.Addr == "" || len(peer.Addr) > maxText {
		return nil, errs.E("server.join", errs.Invalid, "a server needs an id above 0 and an address", nil)
	}
	h, err := m.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	if m.replicas.clusterVersion() < meta.GateMembership {
		return nil, errs.E("server.join", errs.Again, "", errNotUpgraded)
	}
	if removed, err := m.replicas.isRemoved(peer.ID); err != nil {
		return nil, err
	} else if removed {
		return nil, state.RemovedError(meta.ServerRef{Role: meta.MetaServer, ID: peer.ID})
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	view, err := m.router.freshMap(ctx)
	switch {
	case err != nil:
	case view.Layout != nil && q.Group != 0:
		return &meta.JoinReply{Voter: true}, nil // the balancer decides which groups it gets
	case view.Layout == nil && q.Group == 0 && view.ClusterVersion >= meta.GateGroupLayout && len(view.MetaServers) > defaultReplicas:
		err = m.balancer.changeLayout(ctx, &meta.PolicyCall{}) // before the new server copies every group
	}
	if err != nil {
		return nil, err
	}
	voter, err := h.group.Join(ctx, peer)
	return &meta.JoinReply{Voter: voter}, err
}

func (m *metaMembers) transfer(ctx context.Context, q *meta.TransferCall) (*meta.Empty, error) {
	h, err := m.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	to := q.To
	if q.From == m.cfg.ID {
		followers := slices.DeleteFunc(h.group.Health().Followers, func(f consensus.FollowerHealth) bool { return !f.Reachable || f.Lagging })
		if voters, _ := h.members(); len(voters) == 1 {
			return nil, errs.E("", errs.Refused, fmt.Sprintf("group %d has no other server", h.id), nil).WithHint("add one with --join first")
		} else if len(followers) == 0 {
			return nil, errs.E("", errs.Again, fmt.Sprintf("no other server of group %d is up to date", h.id), nil)
		}
		to = followers[int(h.id)%len(followers)].ID
	} else if q.From != 0 {
		to = m.cfg.ID
	}
	if err := h.group.TransferTo(ctx, to); err != nil {
		return nil, err
	} else if to == m.cfg.ID {
		return &meta.Empty{}, h.checkSucceeded()
	}
	// The caller asks again, and gets its answer from the new leader.
	return nil, errs.E("", errs.Again, "the leadership is being transferred", nil)
}

func (m *metaMembers) remove(ctx context.Context, ref meta.ServerRef) error {
	m.removing.Lock()
	defer m.removing.Unlock()
	view, err := m.replicas.membershipView(ctx)
	if err != nil {
		return err
	}
	member := slices.ContainsFunc(view.MetaServers, func(info meta.ServerInfo) bool { return uint32(info.ID) == ref.ID })
	placed := view.Layout != nil && slices.ContainsFunc(view.Layout.Groups, func(p meta.GroupPlacement) bool {
		return slices.Contains(p.Servers, ref.ID) // also one that a recovery has dropped from group 0
	})
	switch removed := view.StateOf(ref) == meta.ServerRemoved; {
	case removed && !member:
		return nil
	case !member && !placed:
		return errs.E("", errs.NotExist, "there is no "+ref.String(), nil).WithHint("see `agentdrive server list`")
	case !removed:
		if err := checkOtherRemovals(view, m.cfg.ID, m.replicas.root.group.Health().Followers, ref); err != nil {
			return err
		}
		if err := m.replicas.root.group.CheckRemove(ref.ID); err != nil {
			return err
		}
		if err := m.checkGroupsCanMove(ctx, view, ref); err != nil {
			return err
		}
		if _, err := m.replicas.root.submit(ctx, &state.SetServerState{Server: ref, From: view.StateOf(ref), To: meta.ServerRemoved}); err != nil {
			return err
		}
	}
	text := "it is leaving the Raft groups"
	for _, f := range m.replicas.root.group.Health().Followers {
		if other := (meta.ServerRef{Role: meta.MetaServer, ID: f.ID}); !f.Reachable && other != ref && view.StateOf(other) != meta.ServerRemoved {
			text += fmt.Sprintf("; that may wait until %s is started or removed", other)
		}
	}
	return errs.E("", errs.Again, text, nil)
}

// checkOtherRemovals lets servers leave one at a time. One that is down need not wait while
// a running one stays, because the earlier removal may be waiting for it.
func checkOtherRemovals(view *meta.MapReply, leader uint32, followers []consensus.FollowerHealth, ref meta.ServerRef) (err error) {
	down, oneStays := false, false
	self := consensus.FollowerHealth{Peer: consensus.Peer{ID: leader}, Reachable: true}
	for _, voter := range append(followers, self) {
		switch other := (meta.ServerRef{Role: meta.MetaServer, ID: voter.ID}); {
		case other == ref:
			down = !voter.Reachable
		case view.StateOf(other) == meta.ServerRemoved:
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
func (m *metaMembers) checkGroupsCanMove(ctx context.Context, view *meta.MapReply, ref meta.ServerRef) error {
	for group := uint32(1); int(group) <= view.Groups; group++ {
		servers := view.Layout.Of(group).Servers
		if !slices.Contains(servers, ref.ID) {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout/2)
		_, err := m.router.members(ctx, group)
		cancel()
		if err != nil && !errs.Is(err, errs.Again) {
			return errs.E("", errs.Refused, fmt.Sprintf("%s holds group %d, which has no leader and cannot be moved", ref, group), nil).
				WithHint(fmt.Sprintf("start a majority of its metadata servers %v first", servers))
		}
	}
	return nil
}

// dropRemoved takes removed servers out of the group that this server leads.
func (m *metaMembers) dropRemoved(ctx context.Context, h *host) error {
	if h.id != 0 && m.replicas.layout() != nil {
		return nil // changeMembers adds their replacements first
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	members := h.group.Members()
	for _, f := range h.group.Health().Followers {
		if !f.Reachable { // it goes first, since the others may be needed for a majority
			members = slices.Insert(members, 0, consensus.Member{Peer: f.Peer})
		}
	}
	for _, member := range members {
		if removed, err := m.replicas.isRemoved(member.ID); err != nil {
			return err
		} else if !removed {
			continue
		}
		view, err := m.replicas.clusterMap(ctx, &meta.MapCall{})
		if err != nil {
			return err
		}
		// A leader that is leaving hands over first: it loses sight of the other groups.
		for id := uint32(1); h.id == 0 && member.ID != m.cfg.ID && id <= uint32(view.Groups); id++ {
			var g meta.GroupReply
			err := m.router.callGroup(ctx, id, meta.CallGroup, &meta.GroupCall{Group: id, Brief: true, Paged: true}, &g)
			if err != nil || slices.Contains(g.Voters, member.ID) || slices.Contains(g.Learners, member.ID) {
				return err
			}
		}
		m.cfg.Log.Info("removing a metadata server from the group", "group", h.id, "metaserver", member.ID)
		return h.group.Remove(ctx, member.ID)
	}
	return nil
}

// watchRemoval stops this server once it has been removed from the cluster. It then
// hears from no leader, and may have missed the entry, so it asks the others.
func (m *metaMembers) watchRemoval() {
	self := meta.ServerRef{Role: meta.MetaServer, ID: m.cfg.ID}
	isSelf := func(info meta.ServerInfo) bool { return uint32(info.ID) == m.cfg.ID }
	for m.background.pause(m.background.ctx, m.background.untilTick(maintenancePause)) == nil {
		if leader, _ := m.replicas.root.group.Leader(); leader != 0 {
			continue
		}
		for _, view := range askEach[meta.MapReply](m.background.ctx, m.router, m.replicas.metaServers(), meta.CallMap, &meta.MapCall{}) {
			if view.Cluster == m.cfg.clusterHex() && view.StateOf(self) == meta.ServerRemoved && !slices.ContainsFunc(view.MetaServers, isSelf) {
				m.replicas.root.group.Fail(state.RemovedError(self))
				return
			}
		}
	}
}
