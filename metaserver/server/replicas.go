package server

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// replicaSet has the replicas that a server runs.
type replicaSet struct {
	mu      sync.RWMutex // leaf
	byGroup map[uint32]*host
}

// get returns nil if the server has no replica of the group.
func (r *replicaSet) get(group uint32) *host {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.byGroup[group]
}

// all returns the replicas in the order of their groups.
func (r *replicaSet) all() (list []*host) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for _, group := range slices.Sorted(maps.Keys(r.byGroup)) {
		list = append(list, r.byGroup[group])
	}
	return list
}

func (r *replicaSet) add(h *host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byGroup == nil {
		r.byGroup = map[uint32]*host{}
	}
	r.byGroup[h.id] = h
}

func (r *replicaSet) remove(group uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byGroup, group)
}

// openReplica opens this server's replica of a group. If it is empty, it starts with
// the members in bootstrap, or else waits to be added.
func (s *Server) openReplica(id uint32, bootstrap []consensus.Peer) (*host, error) {
	cfg := s.cfg
	cfg.Metrics = cfg.Metrics.Scope()
	stream := cfg.Mux.Raft(id)
	g, err := consensus.Open(consensus.Config{
		Group: id, ID: cfg.ID, Addr: cfg.Addr,
		Dir:       filepath.Join(cfg.Dir, groupDir(id)),
		Bootstrap: bootstrap,
		Addresses: cfg.Peers,
		Reserve:   s.reserve,
		Stream:    stream,
		Terms:     groupPeers{s.peers, id, cfg.Mux},
		Applier:   &state.Machine{Group: id},
		Tuning:    cfg.Tuning,
		Log:       cfg.Log,
		Metrics:   cfg.Metrics,
	})
	if err != nil {
		cfg.Metrics.RemoveAll()
		// Raft closes the stream only if it got as far as using it; open, it
		// would keep the group registered.
		return nil, errs.E("metaserver.open", errs.Other, fmt.Sprintf("group %d", id), errors.Join(err, stream.Close()))
	}
	return newHost(s.ctx, id, g, &cfg, maintenanceCluster{s}, s.chunks), nil
}

// watchFailure reports it if the replica stops itself.
func (s *Server) watchFailure(h *host) {
	select {
	case <-h.group.Failed():
		s.failOnce.Do(func() { close(s.failed) })
	case <-h.tasks.Done():
	}
}

// Failed is closed when a group stopped itself; Err tells why. The process
// should end and be started again.
func (s *Server) Failed() <-chan struct{} { return s.failed }

// Err tells why a group stopped itself.
func (s *Server) Err() error {
	for _, h := range s.replicas.all() {
		if err := h.group.Err(); err != nil {
			return errs.E("group", errs.Other, fmt.Sprintf("group %d stopped", h.id), err)
		}
	}
	return nil
}
