package server

import (
	"context"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// membershipView returns a maintainer with a fresh cluster map, for a call that
// changes the servers of the cluster. It fails except on the leader of group 0.
func (s *Server) membershipView(ctx context.Context) (*maintainer, error) {
	view, err := s.clusterMap(ctx, &meta.MapCall{Fresh: true})
	if err != nil {
		return nil, err
	}
	if view.ClusterVersion < meta.ClusterV2 {
		return nil, errNotUpgraded
	}
	m := newMaintainer(s, s.root)
	return m, m.RefreshMap(ctx, false)
}

var errNotUpgraded = errs.E("", errs.Version, "changing servers needs cluster version 2", nil).WithHint("upgrade and start all metadata servers")

// setState changes a server's state from the one in the maintainer's map.
func (m *maintainer) setState(ctx context.Context, ref meta.ServerRef, to meta.ServerState) error {
	if to == meta.ServerDraining {
		if err := m.checkSchemesWithout(ctx, chunk.ServerID(ref.ID)); err != nil {
			return err
		}
	}
	_, err := m.h.submit(ctx, &state.SetServerState{Server: ref, From: m.Map.StateOf(ref), To: to})
	return err
}

func (s *Server) drain(ctx context.Context, q *meta.DrainCall) (*meta.Empty, error) {
	m, err := s.membershipView(ctx)
	if err != nil {
		return nil, err
	}
	ref := meta.ChunkRef(q.Server)
	if !q.Cancel {
		return &meta.Empty{}, m.setState(ctx, ref, meta.ServerDraining)
	}
	if m.Map.StateOf(ref) != meta.ServerDraining {
		return nil, errs.E("", errs.Refused, ref.String()+" is not being drained", nil).WithHint("see `agentdrive server list`")
	}
	return &meta.Empty{}, m.setState(ctx, ref, meta.ServerActive)
}

func (s *Server) remove(ctx context.Context, q *meta.RemoveCall) (*meta.Empty, error) {
	if q.Server.Role == meta.MetaServer {
		s.removalMu.Lock()
		defer s.removalMu.Unlock()
	}
	m, err := s.membershipView(ctx)
	switch {
	case err != nil:
		return nil, err
	case q.Server.Role == meta.MetaServer:
		return &meta.Empty{}, m.removeMetaServer(ctx, q.Server)
	case q.Server.Role == meta.ChunkServer:
		return &meta.Empty{}, m.removeChunkServer(ctx, q.Server, q.Force)
	}
	return nil, errs.E("", errs.Invalid, fmt.Sprintf("unknown role %.20q", q.Server.Role), nil)
}

func (m *maintainer) removeChunkServer(ctx context.Context, ref meta.ServerRef, force bool) error {
	id, current := chunk.ServerID(ref.ID), m.Map.StateOf(ref)
	switch {
	case current == meta.ServerRemoved:
		return nil
	case force:
		if _, up := m.Probe(ctx)[id]; up {
			return errs.E("", errs.Refused, ref.String()+" is running, so its blocks can be moved", nil).WithHint("remove it without --force")
		}
		return m.setState(ctx, ref, meta.ServerRemoved)
	case current != meta.ServerDraining:
		if err := m.setState(ctx, ref, meta.ServerDraining); err != nil {
			return err
		}
		return errs.E("", errs.Again, "draining has started", nil)
	}
	var left uint64
	var blocked string
	for group := uint32(1); group <= uint32(m.Map.Groups); group++ {
		var g meta.GroupReply
		if err := m.s.callGroup(ctx, group, meta.CallGroup, &meta.GroupCall{Group: group, Audit: true, Paged: true}, &g); err != nil {
			return err
		}
		r := g.Rebalance
		if r == nil || r.Epoch < m.Map.Epoch() || r.Leaving[id] == 0 && !r.Settled {
			return errs.E("", errs.Again, "waiting for mounts to learn of the change", nil)
		}
		if slices.ContainsFunc(g.WriteLogs, func(l meta.WriteLogInfo) bool { return slices.Contains(l.Members, id) }) {
			return errs.E("", errs.Again, "waiting for the write log of a volume to leave the server", nil)
		}
		left += r.Leaving[id]
		if r.Leaving[id] > 0 && r.Blocked != "" {
			blocked = "; " + r.Blocked
		}
	}
	if left > 0 {
		return errs.E("", errs.Again, fmt.Sprintf("%d blocks are left to move%s", left, blocked), nil)
	}
	return m.setState(ctx, ref, meta.ServerRemoved)
}

func (s *Server) setPolicy(ctx context.Context, q *meta.PolicyCall) (*meta.Empty, error) {
	if q.Copies < 0 || q.Copies > 3 || q.DownAfter < 0 {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("invalid settings: %d copies, down after %v", q.Copies, q.DownAfter), nil)
	}
	if q.ChangesLayout() {
		s.awaitVersion(ctx, meta.ClusterV3)
	}
	m, err := s.membershipView(ctx)
	if err == nil && q.ChangesLayout() {
		err = checkLayoutSettings(q, &m.Map)
	}
	if err == nil {
		_, err = s.inGroup(ctx, 0, &state.SetPolicy{Copies: uint32(q.Copies), DownAfter: uint64(q.DownAfter)})
	}
	if err == nil && q.ChangesLayout() {
		err = s.changeLayout(ctx, q)
	}
	return &meta.Empty{}, err
}

// checkUnique refuses a chunk server whose ID is in use by one that still answers
// at another address.
func (s *Server) checkUnique(ctx context.Context, q *meta.RegisterCall) error {
	m := newMaintainer(s, s.root)
	if err := m.RefreshMap(ctx, false); err != nil {
		return nil // the cluster is forming
	}
	i := slices.IndexFunc(m.Map.ChunkServers, func(c meta.ServerInfo) bool { return c.ID == q.Server.ID && c.Address != q.Server.Address })
	if i < 0 {
		return nil
	}
	var other chunk.Health
	err := m.Ask(ctx, q.Server.ID, func(ctx context.Context, c *chunkclient.Client) (err error) {
		other, err = c.Health(ctx, m.Grant(chunk.RightRead))
		return err
	})
	if err != nil || other.Server != q.Server.ID || other.Incarnation == q.Incarnation {
		return nil // it has moved
	}
	return errs.E("server.register", errs.Exist, fmt.Sprintf("%s is already running at %s", meta.ChunkRef(q.Server.ID), m.Map.ChunkServers[i].Address), nil).
		WithHint("give this server another --id and an empty --data directory, or stop the other one")
}

func (s *Server) acceptRollback(ctx context.Context, q *meta.GroupCall) (*meta.AcceptRollbackReply, error) {
	var rollback state.SetRollback
	err := s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		rollback, err = state.Rollback(v)
		return err
	})
	if err != nil || !rollback.Pending() {
		return &meta.AcceptRollbackReply{}, err
	}
	if err := s.callGroup(ctx, 0, callSkipDriveIDs, &meta.Empty{}, &meta.Empty{}); err != nil { // it may have gone back too
		return nil, err
	}
	_, err = s.inGroup(ctx, q.Group, new(rollback.Accepting(rollback.Witnessed)))
	return &meta.AcceptRollbackReply{Accepted: true}, err
}
