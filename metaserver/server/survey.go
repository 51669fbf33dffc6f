package server

import (
	"context"
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layout"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const callReplicas = "Replicas" // meta.Empty -> replicasReply; any server

// replicasReply is what the leader of group 0 needs to know of a server to place groups.
type replicasReply struct {
	placementProgress
	Server layout.Server
	Leads  map[uint32]uint64 // the bytes of each drive group that it leads

	Unlisted map[uint32][]uint32 `json:",omitempty"` // see layout.Cluster
}

func (s *Server) reportReplicas(context.Context, *meta.Empty) (*replicasReply, error) {
	r := &replicasReply{
		placementProgress: *s.progress.Load(), // before the replicas, which must not be older
		Server:            layout.Server{ID: s.cfg.ID, Zone: s.cfg.Zone, Rack: s.cfg.Rack, Host: s.cfg.Host, LowSpace: s.reserve.Low()},
		Leads:             map[uint32]uint64{},
		Unlisted:          s.unlistedReplicas(),
	}
	for _, h := range s.replicas.all()[1:] {
		r.Server.Holds = append(r.Server.Holds, h.id)
		if !h.isLeading() {
			continue
		}
		if stats, err := h.group.Stats(); err == nil {
			r.Leads[h.id] = uint64(stats.StoreBytes)
		}
	}
	return r, nil
}

// survey asks all metadata servers for their replicas. The loads are bytes of metadata only.
func (s *Server) survey(ctx context.Context, view *meta.MapReply) layout.Cluster {
	ctx, cancel := context.WithTimeout(namingFormation(ctx, view.Formation), statusTimeout)
	defer cancel()
	peers := s.peersOf(view.MetaServerIDs())
	replies := make([]replicasReply, len(peers))
	var wg sync.WaitGroup
	for i, peer := range peers {
		wg.Go(func() { _ = s.callAt(ctx, peer.Addr, callReplicas, []byte("{}"), &replies[i]) }) // status reports it
	}
	wg.Wait()
	c := layout.Cluster{Groups: map[uint32]layout.Group{}, InUse: uint32(view.Groups), Unlisted: map[uint32][]uint32{}}
	voters, _ := s.root.members()
	for i, r := range replies {
		id := peers[i].ID
		if r.Server.Up = r.Server.ID == id && slices.Contains(voters, id); !r.Server.Up {
			r = replicasReply{Server: layout.Server{ID: id}}
		}
		r.Server.Current = view.Layout != nil && r.Revision == view.Layout.Revision
		maps.Copy(c.Unlisted, r.Unlisted)
		for group, bytes := range r.Leads {
			c.Groups[group] = layout.Group{Leader: id, Load: bytes, Placed: r.Server.Current && slices.Contains(r.Placed, group)}
		}
		if view.StateOf(meta.ServerRef{Role: meta.MetaServer, ID: id}) != meta.ServerRemoved {
			c.Servers = append(c.Servers, r.Server)
		}
	}
	return c
}

// withDrives returns the groups of a survey with their drives added to the loads.
func (s *Server) withDrives(surveyed map[uint32]layout.Group) (map[uint32]layout.Group, error) {
	groups := maps.Clone(surveyed)
	return groups, s.root.view(func(v kv.View) error {
		drives, err := state.Drives(v)
		for _, d := range drives {
			if g, ok := groups[d.Group]; ok {
				g.Load += layout.DriveBytes
				groups[d.Group] = g
			}
		}
		return err
	})
}

// leastLoadedGroup chooses the group of a new drive among those that had a leader at the
// last survey. It returns 0 if their sizes do not matter; group 0 then counts the drives,
// which is exact also for concurrent creations.
func (s *Server) leastLoadedGroup() (best uint32) {
	c := s.surveyed.Load()
	if c == nil {
		return 0
	}
	groups, err := s.withDrives(c.Groups)
	matters := false
	for id := uint32(1); id <= c.InUse && err == nil; id++ {
		g, led := groups[id]
		matters = matters || c.Groups[id].Load >= layout.DriveBytes || !led && s.placed.Load()
		if led && (best == 0 || g.Load < groups[best].Load) {
			best = id
		}
	}
	if !matters {
		return 0
	}
	return best
}
