package server

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/recent"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// openReplicas opens the groups with which the server starts. Under a layout, it creates
// no drive group: followLayout does.
func (s *Server) openReplicas() error {
	placed := s.dir.placed.Load()
	for id := uint32(0); id <= s.cfg.Groups || placed && id <= meta.MaxGroups; id++ {
		var founders []consensus.Peer
		if id == 0 || !placed {
			founders = s.founders(id)
		} else if !hasGroup(s.cfg.Dir, id) || awaitsAcceptance(s.cfg.Dir, id) {
			continue
		}
		h, err := s.openReplica(id, founders)
		if err != nil {
			return err
		}
		s.replicas.add(h)
		s.replicas.root = s.replicas.get(0)
		// If the file FORMATION is lost, servers of another cluster incarnation could vote for this server until the file is back.
		_ = s.incarnation.store() // watch tries again, and reports a failure
	}
	return nil
}

// founders returns the members with which a group starts if this server has no
// data for it. Those of a group that is added later are the voters of group 0.
func (s *Server) founders(id uint32) (peers []consensus.Peer) {
	if id > 0 && s.cfg.Join != Joining {
		for _, m := range s.replicas.root.group.Members() {
			if m.Voter {
				peers = append(peers, m.Peer)
			}
		}
	}
	if len(peers) == 0 && s.cfg.Join == Founder {
		return s.cfg.Peers
	}
	if !slices.ContainsFunc(peers, func(p consensus.Peer) bool { return p.ID == s.cfg.ID }) {
		return nil // it has been removed, or is a learner
	}
	return peers
}

// openReplica opens this server's replica of a group. If it is empty, it starts with
// the members in bootstrap, or else waits to be added.
func (s *Server) openReplica(id uint32, bootstrap []consensus.Peer) (*host, error) {
	cfg := *s.cfg
	cfg.Metrics = cfg.Metrics.Scope()
	stream := cfg.Mux.Raft(id)
	changes := recent.New(cfg.Clock.Now().UnixNano())
	machine := state.NewReplicaMachine(id, changes)
	g, err := consensus.Open(consensus.Config{
		Group: id, ID: cfg.ID, Addr: cfg.Addr,
		Dir:       filepath.Join(cfg.Dir, groupDir(id)),
		Bootstrap: bootstrap,
		Addresses: cfg.Peers,
		Reserve:   s.dir.reserve,
		Watchdog:  &s.dir.watchdog,
		Stream:    stream,
		Terms:     groupPeers{s.router.peers, id, cfg.Mux},
		Applier:   machine,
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
	h := newHost(s.background.ctx, id, g, &cfg, s.maintenanceCluster(), s.chunks)
	h.machine, h.changes, h.reader.orphans.machine = machine, changes, machine
	return h, nil
}

func (s *Server) startReplica(group uint32, founders []consensus.Peer) error {
	h, err := s.openReplica(group, founders)
	if err != nil {
		return err
	}
	if err := s.startTasks(h); err != nil {
		return errors.Join(err, h.shutDown())
	}
	s.replicas.add(h)
	s.cfg.Log.Info("started a replica", "group", group)
	return nil
}

// watchFailure reports it if the replica stops itself.
func (s *Server) watchFailure(h *host) {
	select {
	case <-h.group.Failed():
		s.failOnce.Do(func() { close(s.failed) })
	case <-h.tasks.Done():
	}
}
