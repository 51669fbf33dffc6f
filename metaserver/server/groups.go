package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// groupPrefix begins the names of the groups' directories.
const groupPrefix = "group-"

// groupDir is the directory of a group inside the server's.
func groupDir(id uint32) string { return fmt.Sprint(groupPrefix, id) }

func hasGroup(dir string, id uint32) bool {
	_, err := os.Stat(filepath.Join(dir, groupDir(id)))
	return !errors.Is(err, fs.ErrNotExist)
}

// checkReplicas refuses a directory with the wrong groups, unless the layout decides
// which it holds. It reports whether that is so.
func checkReplicas(cfg *Config) (placed bool, err error) {
	if err := os.RemoveAll(filepath.Join(cfg.Dir, deletedName)); err != nil {
		return false, errs.E("metaserver.open", errs.IO, "", err)
	}
	if _, err := os.Stat(filepath.Join(cfg.Dir, placedName)); err == nil {
		return true, checkJoined(cfg, 0)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return false, errs.E("metaserver.open", errs.IO, "", err)
	}
	return false, cmp.Or(checkGroups(cfg.Dir, cfg.Groups), checkJoined(cfg, cfg.Groups))
}

// openReplicas opens the groups with which the server starts. Under a layout, it creates
// no drive group: followLayout does.
func (s *Server) openReplicas() error {
	placed := s.placed.Load()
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
		s.root = s.replicas.get(0)
	}
	return nil
}

// founders returns the members with which a group starts if this server has no
// data for it. Those of a group that is added later are the voters of group 0.
func (s *Server) founders(id uint32) (peers []consensus.Peer) {
	if id > 0 && s.cfg.Join != Joining {
		for _, m := range s.root.group.Members() {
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

// isSpare reports whether a group is beyond those of the cluster's record.
func (s *Server) isSpare(id uint32) (spare bool) {
	_ = s.root.view(func(v kv.View) error { // if unknown, it is in use
		m, formed, err := state.ReadMap(v)
		spare = formed && id > m.Cluster.Groups
		return err
	})
	return spare
}

// addGroups puts spare groups to use, once every metadata server has been restarted
// with them and they have reached the cluster's version. Under a layout, the balancer adds groups.
func (m *maintainer) addGroups(ctx context.Context, inUse uint32) error {
	s := m.s
	if s.cfg.Groups <= inUse || s.clusterVersion() < meta.ClusterV2 || s.layout() != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	ready := s.cfg.Groups
	for _, peer := range s.metaServers() {
		var hello meta.HelloReply
		if s.callAt(ctx, peer.Address, meta.CallHello, []byte("{}"), &hello) != nil {
			return nil // status reports it
		}
		ready = min(ready, uint32(len(hello.Groups)-1))
	}
	for id := inUse + 1; id <= ready; id++ {
		if h := s.replicas.get(id); h == nil || h.clusterVersion() < s.clusterVersion() || len(h.group.Members()) != len(s.metaServers()) {
			ready = id - 1
		}
	}
	if ready <= inUse {
		return nil
	}
	s.cfg.Log.Info("adding drive groups", "from", inUse, "to", ready)
	_, err := m.h.submit(ctx, &state.SetPolicy{Groups: ready})
	return err
}

// checkGroups refuses a directory that holds more groups than the server was
// asked to run: their drives would have no server. Groups beyond those of the
// cluster's record are empty and do no harm; a first start that was cut short
// leaves fewer directories than groups.
func checkGroups(dir string, want uint32) error {
	entries, err := os.ReadDir(dir)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return errs.E("metaserver.open", errs.IO, dir, err)
	}
	highest := uint64(0)
	for _, e := range entries {
		if n, ok := strings.CutPrefix(e.Name(), groupPrefix); ok {
			if id, err := strconv.ParseUint(n, 10, 32); err == nil {
				highest = max(highest, id)
			}
		}
	}
	if highest > uint64(want) {
		return errs.E("metaserver.open", errs.Refused, fmt.Sprintf("%s was formed with %d drive groups, not %d", dir, highest, want), nil).
			WithHint(fmt.Sprintf("start it with --groups %d", highest))
	}
	return nil
}
