package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// chunkMembers adds, drains and removes chunk servers.
type chunkMembers struct {
	cfg      *Config
	replicas *replicaSet
	router   *router
	refusals refusals
}

// setState changes a server's state from the one in view.
func (m *chunkMembers) setState(ctx context.Context, view *meta.MapReply, ref meta.ServerRef, to meta.ServerState) error {
	if to == meta.ServerDraining {
		if err := m.checkSchemesWithout(ctx, view, chunk.ServerID(ref.ID)); err != nil {
			return err
		}
	}
	_, err := m.replicas.root.submit(ctx, &state.SetServerState{Server: ref, From: view.StateOf(ref), To: to})
	return err
}

func (m *chunkMembers) drain(ctx context.Context, q *meta.DrainCall) (*meta.Empty, error) {
	view, err := m.replicas.membershipView(ctx)
	if err != nil {
		return nil, err
	}
	ref := meta.ChunkRef(q.Server)
	if !q.Cancel {
		return &meta.Empty{}, m.setState(ctx, view, ref, meta.ServerDraining)
	}
	if view.StateOf(ref) != meta.ServerDraining {
		return nil, errs.E("", errs.Refused, ref.String()+" is not being drained", nil).WithHint("see `agentdrive server list`")
	}
	return &meta.Empty{}, m.setState(ctx, view, ref, meta.ServerActive)
}

func (m *chunkMembers) remove(ctx context.Context, ref meta.ServerRef, force bool) error {
	view, err := m.replicas.membershipView(ctx)
	if err != nil {
		return err
	}
	id, current := chunk.ServerID(ref.ID), view.StateOf(ref)
	switch {
	case current == meta.ServerRemoved:
		return nil
	case force:
		w, err := m.replicas.root.workerWithMap(ctx, false)
		if err != nil {
			return err
		}
		if _, up := w.Probe(ctx)[id]; up {
			return errs.E("", errs.Refused, ref.String()+" is running, so its blocks can be moved", nil).WithHint("remove it without --force")
		}
		return m.setState(ctx, view, ref, meta.ServerRemoved)
	case current != meta.ServerDraining:
		if err := m.setState(ctx, view, ref, meta.ServerDraining); err != nil {
			return err
		}
		return errs.E("", errs.Again, "draining has started", nil)
	}
	var left uint64
	var blocked string
	for group := uint32(1); group <= uint32(view.Groups); group++ {
		g, err := m.router.audit(ctx, group)
		if err != nil {
			return err
		}
		r := g.Rebalance
		if r == nil || r.Epoch < view.Epoch() || r.Leaving[id] == 0 && !r.Settled {
			return errs.E("", errs.Again, "waiting for mounts to learn of the change", nil)
		}
		if slices.ContainsFunc(g.WriteLogs, func(l meta.WriteLogInfo) bool { return slices.Contains(l.Members, id) }) {
			return errs.E("", errs.Again, "waiting for a write log to leave the server", nil)
		}
		left += r.Leaving[id]
		if r.Leaving[id] > 0 && r.Blocked != "" {
			blocked = "; " + r.Blocked
		}
	}
	if left > 0 {
		return errs.E("", errs.Again, fmt.Sprintf("%d blocks are left to move%s", left, blocked), nil)
	}
	return m.setState(ctx, view, ref, meta.ServerRemoved)
}

// checkSchemesWithout refuses to drain a server that a drive's erasure scheme needs.
func (m *chunkMembers) checkSchemesWithout(ctx context.Context, view *meta.MapReply, id chunk.ServerID) error {
	if view.Epoch() == 0 || view.StateOf(meta.ChunkRef(id)) != meta.ServerActive {
		return nil
	}
	active := view.Placements[view.Epoch()-1].Servers
	others := slices.DeleteFunc(slices.Clone(active), func(info meta.ServerInfo) bool { return info.ID == id })
	after := &meta.MapReply{PGs: view.PGs, Placements: []meta.PlacementInfo{{Servers: others}}}
	checked := map[erasure.Scheme]bool{{}: true}
	for group := uint32(1); group <= uint32(view.Groups); group++ {
		drives, err := m.router.groupDrives(ctx, group)
		if err != nil {
			return err
		}
		for _, d := range drives {
			if d.Tiers == nil {
				continue
			}
			if scheme := d.Tiers.Policy.Erasure; !checked[scheme] && len(others) < len(active) {
				if err := maintenance.CheckScheme(after, scheme); err != nil {
					return errs.E("", errs.Refused, fmt.Sprintf("drive %q needs %s", d.Name, meta.ChunkRef(id)), err).
						WithHint("add another chunk server first, or change the drive's --erasure")
				}
				checked[scheme] = true
			}
		}
	}
	return nil
}

func (m *chunkMembers) register(ctx context.Context, q *meta.RegisterCall) (*meta.MapReply, error) {
	if q.Cluster != m.cfg.clusterHex() {
		return nil, errs.E("server.register", errs.Mismatch,
			fmt.Sprintf("chunk server %d belongs to cluster %s, this is %s", q.Server.ID, q.Cluster, m.cfg.clusterHex()), nil).
			WithHint("start it with the --peers of its own cluster, or on an empty --data directory")
	}
	in := q.Server
	for _, text := range []string{in.Address, in.Host, in.Rack, in.Zone} {
		if len(text) > maxText {
			return nil, errs.E("server.register", errs.NameTooLong,
				fmt.Sprintf("an address or failure domain of %d bytes, the limit is %d", len(text), maxText), nil)
		}
	}
	if err := m.checkJoin(ctx, q); err != nil {
		return nil, err
	}
	if err := m.checkUnique(ctx, q); err != nil {
		return nil, err
	}
	_, err := m.replicas.root.submit(ctx, &state.PutServer{Server: state.Server{ID: in.ID, Address: in.Address, Host: in.Host, Rack: in.Rack, Zone: in.Zone}})
	if err != nil {
		return nil, err
	}
	return m.replicas.clusterMap(ctx, &meta.MapCall{})
}

// checkUnique refuses a chunk server whose ID is in use by one that still answers
// at another address.
func (m *chunkMembers) checkUnique(ctx context.Context, q *meta.RegisterCall) error {
	w, err := m.replicas.root.workerWithMap(ctx, false)
	if err != nil {
		return nil // the cluster is forming
	}
	i := slices.IndexFunc(w.Map.ChunkServers, func(c meta.ServerInfo) bool { return c.ID == q.Server.ID && c.Address != q.Server.Address })
	if i < 0 {
		return nil
	}
	var other chunk.Health
	err = w.Ask(ctx, q.Server.ID, func(ctx context.Context, c *chunkclient.Client) (err error) {
		other, err = c.Health(ctx, w.Grant(chunk.RightRead))
		return err
	})
	if err != nil || other.Server != q.Server.ID || other.Incarnation == q.Incarnation {
		return nil // it has moved
	}
	return errs.E("server.register", errs.Exist, fmt.Sprintf("%s is already running at %s", meta.ChunkRef(q.Server.ID), w.Map.ChunkServers[i].Address), nil).
		WithHint("give this server another --id and an empty --data directory, or stop the other one")
}

// checkJoin refuses a chunk server that holds the blocks of another cluster incarnation.
func (m *chunkMembers) checkJoin(ctx context.Context, q *meta.RegisterCall) error {
	view, err := m.replicas.clusterMap(ctx, &meta.MapCall{Fresh: true})
	if err != nil {
		return err
	}
	record, err := read(m.replicas.root.view, state.Formation)
	if err != nil {
		return err
	}
	member := view.HasChunkServer(q.Server.ID)
	var sample []chunk.Info
	if q.Formation.IsZero() && (!member || !record.ID.IsZero() && !record.Adopted && !q.StartedEmpty) {
		sample = m.sampleBlocks(ctx, q.Server.Address)
	}
	err = view.CheckJoin(q.Server.ID, q.Formation, uint64(len(sample)))
	if err == nil && member && len(sample) > 0 && !m.comesToKnowAny(ctx, q.Server, sample) {
		text := fmt.Sprintf("%s stores blocks, but %s knows none of them", meta.ChunkRef(q.Server.ID), record.ID.Describe())
		err = errs.E("", errs.Mismatch, text, nil).WithHint(incarnation.HintEmptyMetadata)
	}
	m.refusals.set(q.Server.ID, err)
	return err
}

// sampleBlocks lists some blocks of a chunk server that has no cluster incarnation. It returns
// none for one that does not answer, which status reports once it has joined.
func (m *chunkMembers) sampleBlocks(ctx context.Context, address string) []chunk.Info {
	network := rpc.Secured{Network: m.cfg.Network, Server: m.cfg.Key.Public()}
	c, err := chunkclient.Dial(chunkclient.Config{Addr: address, Dial: network.Dial})
	if err != nil {
		return nil
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, callTimeout/2)
	defer cancel()
	sample, _ := c.List(ctx, m.replicas.root.newWorker().Grant(chunk.RightRead), nil, chunk.BlockID{}, chunk.MaxPerCall)
	return sample
}

// comesToKnowAny is knowsAny with patience. Mounts write to a member with a new disk as soon
// as it listens, and publish those blocks a moment later.
func (m *chunkMembers) comesToKnowAny(ctx context.Context, server meta.ServerInfo, sample []chunk.Info) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout/2)
	defer cancel()
	for !m.knowsAny(ctx, server.ID, sample) {
		if retry.Sleep(ctx, retryPause) != nil {
			return false
		}
		sample = m.sampleBlocks(ctx, server.Address)
	}
	return true
}

// knowsAny reports whether the metadata has a record of one of the blocks.
func (m *chunkMembers) knowsAny(ctx context.Context, server chunk.ServerID, blocks []chunk.Info) bool {
	byGroup := map[uint32][]chunk.Info{}
	for _, b := range blocks {
		byGroup[b.Owner.Group] = append(byGroup[b.Owner.Group], b)
	}
	delete(byGroup, 0)
	for group, blocks := range byGroup {
		var reply snapshot.BlocksReply
		err := m.router.callGroup(ctx, group, snapshot.CallBlocks, &snapshot.BlocksCall{Group: group, Blocks: blocks, Server: server}, &reply)
		if err == nil && slices.ContainsFunc(reply.Blocks, func(b snapshot.BlockStatus) bool { return b.Known }) {
			return true
		}
	}
	return false
}

// refusals remembers why chunk servers could not join, for status. They exit.
type refusals struct {
	mu   sync.Mutex // leaf
	byID map[chunk.ServerID]meta.Refusal
}

func (r *refusals) set(id chunk.ServerID, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		delete(r.byID, id)
		return
	}
	if r.byID == nil {
		r.byID = map[chunk.ServerID]meta.Refusal{}
	}
	r.byID[id] = meta.Refusal{Cause: err.Error(), Hint: errs.HintOf(err)}
}

func (r *refusals) all() map[chunk.ServerID]meta.Refusal {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.byID)
}
