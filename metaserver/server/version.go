package server

import (
	"context"
	"encoding/json"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// clusterVersion returns a version that every group in use has.
func (s *Server) clusterVersion() meta.ClusterVersion {
	if s.placed.Load() {
		return max(meta.ClusterV3, s.root.clusterVersion()) // see lowestPlacedVersion
	}
	version := meta.MaxClusterVersion
	for _, h := range s.replicas.all() {
		// A group that is being added starts at the first version, and has no drives yet.
		if v := h.clusterVersion(); v < version && !s.isSpare(h.id) {
			version = v
		}
	}
	return version
}

// awaitVersion waits briefly for a version. The groups of a new cluster serve up to one
// maintenance pass before they have it.
func (s *Server) awaitVersion(ctx context.Context, version meta.ClusterVersion) {
	ctx, cancel := context.WithTimeout(ctx, 2*maintenancePause)
	defer cancel()
	for s.clusterVersion() < version {
		if s.pause(ctx, retryPause) != nil {
			return
		}
	}
}

// raiseVersion commits the newest version that all metadata servers support. It
// does nothing while one of them is unreachable.
//
// Every server marks its directory before the entry is proposed: the first
// release skips entries that it cannot decode, so it must not start on a log that
// may hold one. No directory is marked until all servers have been upgraded, which
// leaves a partial upgrade reversible.
func (s *Server) raiseVersion(ctx context.Context, h *host) error {
	current, target := h.clusterVersion(), s.cfg.MaxClusterVersion
	if current >= target {
		return nil
	}
	probe, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	peers := s.metaServers()
	if len(peers) == 0 {
		return nil
	}
	for _, p := range peers {
		var hello meta.HelloReply
		if err := s.callAt(probe, p.Address, meta.CallHello, []byte("{}"), &hello); maintenance.Away(err) {
			return nil
		} else if err != nil {
			return err
		}
		if target = min(target, hello.MaxClusterVersion); target <= current {
			return nil
		}
	}
	if h.id == 0 {
		if target = min(target, s.lowestPlacedVersion(probe)); target <= current {
			return nil
		}
	}
	ctx, cancel = context.WithTimeout(ctx, callTimeout)
	defer cancel()
	call, err := json.Marshal(meta.PrepareVersionCall{Version: target})
	if err != nil {
		return err
	}
	for _, p := range peers {
		if err := s.callAt(ctx, p.Address, meta.CallPrepareVersion, call, &meta.Empty{}); err != nil {
			return err
		}
	}
	if _, err := h.submit(ctx, &state.RaiseVersion{Version: target}); err != nil {
		return err
	}
	s.cfg.Log.Info("raised the cluster version", "group", h.id, "from", current, "to", target)
	return nil
}

// lowestPlacedVersion asks the drive groups of a layout for their versions. Group 0 is raised
// last, because it speaks for the groups that a server does not hold.
func (s *Server) lowestPlacedVersion(ctx context.Context) meta.ClusterVersion {
	lowest, l := meta.MaxClusterVersion, s.layout()
	for group := uint32(1); l != nil && int(group) <= len(l.Groups) && lowest > meta.ClusterV3; group++ {
		var members membersReply
		_ = s.callGroup(ctx, group, callMembers, &meta.GroupCall{Group: group}, &members) // status reports it
		lowest = min(lowest, max(members.Version, meta.ClusterV3))
	}
	return lowest
}

func (s *Server) prepareVersion(_ context.Context, q *meta.PrepareVersionCall) (*meta.Empty, error) {
	if q.Version > s.cfg.MaxClusterVersion {
		return nil, errs.E("cluster.version", errs.Version,
			fmt.Sprintf("metadata server %d supports cluster version %d, not %d", s.cfg.ID, s.cfg.MaxClusterVersion, q.Version), nil).
			WithHint("upgrade this server")
	}
	return &meta.Empty{}, s.markVersion(q.Version)
}

// markVersion records in the directory's FORMAT file that it may hold data of
// the given cluster version.
func (s *Server) markVersion(version meta.ClusterVersion) error {
	s.formatMu.Lock()
	defer s.formatMu.Unlock()
	if version <= s.markedVersion {
		return nil
	}
	if err := raiseFormat(s.cfg.Dir, formatOf(version)); err != nil {
		return err
	}
	s.markedVersion = version
	return nil
}
