package server

import (
	"context"
	"errors"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

const callMembers = "Members" // meta.GroupCall -> membersReply; leader of the group

var errMembersChanging = errs.E("", errs.Again, "the members of a group are changing", nil)

// membersReply has the committed members of a group.
type membersReply struct {
	Voters, Learners []uint32
	Term             uint64        // confirmed by a majority
	Applied          uint64        // index
	HoldAge          time.Duration // of the oldest running backup or check

	Version meta.ClusterVersion `json:",omitempty"`
}

// peersOf returns those of the servers that are members of the cluster, in the same order.
func (s *Server) peersOf(ids []uint32) (peers []consensus.Peer) {
	members := s.root.group.Members()
	for _, id := range ids {
		if i := slices.IndexFunc(members, func(m consensus.Member) bool { return m.ID == id }); i >= 0 {
			peers = append(peers, members[i].Peer)
		}
	}
	return peers
}

func (s *Server) committedMembers(ctx context.Context, q *meta.GroupCall) (*membersReply, error) {
	h, err := s.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	now := s.cfg.Clock.Now()
	reply := &membersReply{Term: h.group.CurrentTerm(), HoldAge: now.Sub(s.holds.horizon(now)), Version: h.clusterVersion()}
	reply.Voters, reply.Learners = h.members()
	if !h.group.MembersCommitted() {
		return nil, errMembersChanging
	}
	if err := h.confirmTerm(ctx, reply.Term); err != nil {
		return nil, err
	}
	stats, err := h.group.Stats()
	reply.Applied = stats.Applied
	return reply, err
}

// changeMembers takes a step towards the wanted members of a group that this server
// leads, and reports whether there is none left. It adds before it removes.
func (s *Server) changeMembers(ctx context.Context, h *host, view *meta.MapReply) (done bool, err error) {
	wanted := view.Layout.Of(h.id).Wanted()
	voters, learners := h.members()
	unwanted := func(id uint32) bool { return !slices.Contains(wanted, id) }
	if i := slices.IndexFunc(learners, unwanted); i >= 0 {
		return false, h.group.RemoveServer(ctx, learners[i])
	}
	missing := slices.DeleteFunc(slices.Clone(wanted), func(id uint32) bool { return slices.Contains(voters, id) })
	for _, peer := range s.peersOf(missing) {
		ctx, cancel := context.WithTimeout(h.tasks, statusTimeout) // one that hangs must not hold up the next
		_, joinErr := h.group.Join(ctx, peer)
		cancel()
		err = errors.Join(err, joinErr)
	}
	if len(missing) > 0 {
		return false, err
	}
	// Only a removal leaves too few replicas. After a recovery, group 0 lacks servers that will join again.
	removed := func(id uint32) bool {
		return view.StateOf(meta.ServerRef{Role: meta.MetaServer, ID: id}) == meta.ServerRemoved
	}
	if len(wanted) < len(voters) && len(voters) <= int(view.Layout.Replicas) && !slices.ContainsFunc(voters, removed) {
		return false, nil
	}
	// A follower goes before the leader, whose successor is then one that stays. One
	// that is down goes first, since the others may be needed for a majority.
	followers := slices.DeleteFunc(h.group.Health().Followers, func(f consensus.FollowerHealth) bool { return !unwanted(f.ID) })
	if len(followers) > 0 {
		down := slices.IndexFunc(followers, func(f consensus.FollowerHealth) bool { return !f.Reachable })
		return false, h.group.Remove(ctx, followers[max(down, 0)].ID)
	}
	if unwanted(s.cfg.ID) {
		return false, h.group.Remove(ctx, s.cfg.ID)
	}
	if version := s.clusterVersion(); h.clusterVersion() < version { // a new group
		_, err = h.submit(ctx, &state.RaiseVersion{Version: version})
	}
	return len(voters) == len(wanted) && h.group.MembersCommitted(), err
}
