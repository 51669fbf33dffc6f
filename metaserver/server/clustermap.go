package server

import (
	"cmp"
	"context"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// clusterMap answers from this server's copy, which may be behind: a client
// that finds a server missing asks again. A fresh map comes from the leader.
func (r *replicaSet) clusterMap(ctx context.Context, q *meta.MapCall) (*meta.MapReply, error) {
	if q.Fresh {
		return read(r.confirmed(ctx, 0), r.mapFrom)
	}
	return read(r.root.view, func(v kv.View) (*meta.MapReply, error) {
		if version, err := state.MapVersion(v); err == nil && q.Known != 0 && q.Known == version {
			return &meta.MapReply{Unchanged: true, Version: version, MetaServers: r.metaServers(), ClusterVersion: r.clusterVersion()}, nil
		}
		return r.mapFrom(v)
	})
}

func (r *replicaSet) mapFrom(v kv.View) (*meta.MapReply, error) {
	m, ok, err := state.ReadMap(v)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, errs.E("cluster.map", errs.Unavailable, "the cluster is still forming", nil)
	}
	reply := &meta.MapReply{
		Cluster: r.cfg.clusterHex(), Version: m.Version,
		Copies: int(m.Cluster.Copies), Quorum: int(m.Cluster.Quorum), MinCopies: int(m.Cluster.MinCopies),
		Groups: int(m.Cluster.Groups), PGs: m.Cluster.PGs, ClusterVersion: r.clusterVersion(),
	}
	formed, err := state.Formation(v)
	if err != nil {
		return nil, err
	}
	reply.Formation = formed.ID
	if reply.Layout, err = state.Layout(v); err != nil {
		return nil, err
	}
	membership, err := state.ReadMembership(v)
	if err != nil {
		return nil, err
	}
	reply.MetaServers, reply.Inactive = r.metaServers(), membership.Inactive
	reply.CopiesRaised = int64(membership.CopiesRaised)
	reply.CompressAfter = time.Duration(membership.CompressAfter)
	reply.DownAfter = cmp.Or(time.Duration(membership.DownAfter), meta.DefaultDownAfter)
	for _, c := range m.Servers {
		reply.ChunkServers = append(reply.ChunkServers, meta.ServerInfo{ID: c.ID, Address: c.Address, Host: c.Host, Rack: c.Rack, Zone: c.Zone})
	}
	for _, p := range m.Placements {
		info := meta.PlacementInfo{Epoch: p.Epoch}
		if p.Epoch <= membership.SingleCopyEpochs {
			info.Copies = 1
		}
		for _, c := range p.Servers {
			info.Servers = append(info.Servers, meta.ServerInfo{ID: c.ID, Host: c.Host, Rack: c.Rack, Zone: c.Zone})
		}
		reply.Placements = append(reply.Placements, make([]meta.PlacementInfo, p.Epoch-1-reply.Epoch())...) // pruned
		reply.Placements = append(reply.Placements, info)
	}
	// Each chunk server that joins begins an epoch. A cluster of an earlier release can have drives without any.
	lastDrive, err := state.LastDrive(v)
	reply.Unconfirmed = r.cfg.AwaitChunkServers && reply.Epoch() < uint64(reply.MinCopies) && lastDrive == 0
	return reply, err
}

// membershipView returns a fresh cluster map for a call that changes the servers of the
// cluster. It fails except on the leader of group 0.
func (r *replicaSet) membershipView(ctx context.Context) (*meta.MapReply, error) {
	view, err := r.clusterMap(ctx, &meta.MapCall{Fresh: true})
	if err == nil && view.ClusterVersion < meta.GateMembership {
		return nil, errNotUpgraded
	}
	return view, err
}

var errNotUpgraded = errOldCluster("changing servers needs", meta.GateMembership)

// layout reads this server's copy of the layout. It returns nil if there is none, or if
// group 0 cannot be read.
func (r *replicaSet) layout() *meta.GroupLayout {
	l, _ := read(r.root.view, state.Layout)
	return l
}

// isSpare reports whether a group is beyond those of the cluster's record.
func (r *replicaSet) isSpare(id uint32) (spare bool) {
	_ = r.root.view(func(v kv.View) error { // if unknown, it is in use
		m, formed, err := state.ReadMap(v)
		spare = formed && id > m.Cluster.Groups
		return err
	})
	return spare
}

// metaServers returns the members of group 0, as this server knows them.
func (r *replicaSet) metaServers() (list []meta.ServerInfo) {
	for _, m := range r.root.group.Members() {
		list = append(list, meta.ServerInfo{ID: chunk.ServerID(m.ID), Address: m.Addr})
	}
	return list
}

// peersOf returns those of the servers that are members of the cluster, in the same order.
func (r *replicaSet) peersOf(ids []uint32) (peers []consensus.Peer) {
	members := r.root.group.Members()
	for _, id := range ids {
		if i := slices.IndexFunc(members, func(m consensus.Member) bool { return m.ID == id }); i >= 0 {
			peers = append(peers, members[i].Peer)
		}
	}
	return peers
}

func (r *replicaSet) isRemoved(id uint32) (bool, error) {
	current, err := readBy(r.root.view, state.StateOf, meta.ServerRef{Role: meta.MetaServer, ID: id})
	return current == meta.ServerRemoved, err
}
