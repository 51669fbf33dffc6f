package server

import (
	"context"
	"errors"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// clusterMaintainer does the periodic work of the leader of group 0.
type clusterMaintainer struct {
	cfg         *Config
	replicas    *replicaSet
	router      *router
	incarnation *incarnationKeeper
	drives      *driveService

	passes     uint64
	seen       meta.DrivesPosition // of the last pass
	unfinished []string            // names of the drives that it has left for the next
}

// pass gives a new cluster its record, and completes creations and
// deletions of drives that a crash interrupted.
func (m *clusterMaintainer) pass(ctx context.Context) error {
	var current state.ClusterMap
	var formed bool
	err := m.replicas.root.view(func(v kv.View) (err error) {
		current, formed, err = state.ReadMap(v)
		return err
	})
	if err != nil {
		return err
	}
	// A new cluster gets its incarnation ID first, so that no chunk server joins without it.
	if err := m.incarnation.adopt(ctx, formed); err != nil {
		return err
	}
	if !formed {
		p := m.cfg.Policy
		_, err := m.replicas.root.submit(ctx, &state.InitCluster{Cluster: state.Cluster{
			ID: m.cfg.Cluster, Copies: uint32(p.Copies), Quorum: uint32(p.Quorum), MinCopies: uint32(p.MinCopies),
			Groups: m.cfg.Groups, PGs: placements,
		}})
		return err
	}
	return errors.Join(m.addGroups(ctx, current.Cluster.Groups), m.pruneEpochs(ctx), m.finishDrives(ctx))
}

// dueDrives returns the drives that have changed since the last pass or were left by it, or else all drives.
func (m *clusterMaintainer) dueDrives() ([]state.Drive, error) {
	drives, now, known, err := changedDrives(m.replicas.root, m.seen)
	if err != nil {
		return nil, err
	}
	for _, d := range drives {
		m.unfinished = append(m.unfinished, d.Name)
	}
	if known {
		drives, err = readBy(m.replicas.root.view, findDrives, slices.Compact(slices.Sorted(slices.Values(m.unfinished))))
	} else {
		drives, err = read(m.replicas.root.view, state.Drives)
	}
	if err == nil {
		m.seen, m.unfinished = now, nil
	}
	return slices.DeleteFunc(drives, func(d state.Drive) bool { return d.ID == 0 }), err
}

func (m *clusterMaintainer) finishDrives(ctx context.Context) error {
	present, anew := m.drives.checker.beginPass()
	if anew {
		m.seen = meta.DrivesPosition{}
	}
	drives, err := m.dueDrives()
	if err != nil {
		return err
	}
	m.drives.checker.keepLost(drives)
	var all []error
	silent := map[uint32]bool{} // groups; each of their drives would cost another timeout
	for _, d := range drives {
		if !d.Deleting && present[d.ID] {
			continue
		}
		m.unfinished = append(m.unfinished, d.Name) // until a pass finds it present or gone
		if silent[d.Group] {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		if d.Deleting {
			err := m.drives.finishDelete(ctx, d, false)
			if !errs.Is(err, errs.Busy) { // whoever asked has taken the mark off, or will
				all = append(all, err)
			}
		} else {
			err := m.drives.complete(ctx, driveInfo(d))
			present[d.ID] = err == nil
			if err != error(errLostDrive) { // status reports that
				all = append(all, err)
			}
		}
		silent[d.Group] = ctx.Err() != nil
		cancel()
	}
	return errors.Join(all...)
}

// addGroups puts spare groups to use, once every metadata server has been restarted
// with them and they have reached the cluster's version. Under a layout, the balancer adds groups.
func (m *clusterMaintainer) addGroups(ctx context.Context, inUse uint32) error {
	if m.cfg.Groups <= inUse || m.replicas.clusterVersion() < meta.GateMembership || m.replicas.layout() != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	ready := m.cfg.Groups
	for _, hello := range askEach[meta.HelloReply](ctx, m.router, m.replicas.metaServers(), meta.CallHello, &meta.Empty{}) {
		if len(hello.Groups) == 0 {
			return nil // it does not answer
		}
		ready = min(ready, uint32(len(hello.Groups)-1))
	}
	for id := inUse + 1; id <= ready; id++ {
		if h := m.replicas.get(id); h == nil || h.clusterVersion() < m.replicas.clusterVersion() || len(h.group.Members()) != len(m.replicas.metaServers()) {
			ready = id - 1
		}
	}
	if ready <= inUse {
		return nil
	}
	m.cfg.Log.Info("adding drive groups", "from", inUse, "to", ready)
	_, err := m.replicas.root.submit(ctx, &state.SetPolicy{Groups: ready})
	return err
}

// prunePasses is the number of maintenance passes between two attempts to prune epochs.
const prunePasses = 60

// pruneEpochs forgets the obsolete placement epochs once no group has a block in them. The
// rebalancer finds a block that a mount with a very old map publishes there later.
func (m *clusterMaintainer) pruneEpochs(ctx context.Context) error {
	if m.passes++; m.passes%prunePasses != 1 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return m.pruneEpochsIfLeft(ctx, func(group uint32) (*meta.GroupReply, error) { return m.router.audit(ctx, group) })
}

func (m *clusterMaintainer) pruneEpochsIfLeft(ctx context.Context, reportOf func(group uint32) (*meta.GroupReply, error)) error {
	view, err := m.replicas.clusterMap(ctx, &meta.MapCall{})
	if err != nil || view.Obsolete() == 0 || view.Pruned(view.Obsolete()) {
		return err
	}
	for group := uint32(1); group <= uint32(view.Groups); group++ {
		if g, err := reportOf(group); err != nil || !hasLeftEpochs(g, view.Obsolete()) {
			return err
		}
	}
	_, err = m.replicas.root.submit(ctx, &state.PruneEpochs{Last: view.Obsolete()})
	return err
}

// hasLeftEpochs reports whether nothing of a group needs the epochs up to last. A mount of the
// first release would wait for ever for one that a cached extent map names.
func hasLeftEpochs(g *meta.GroupReply, last uint64) bool {
	r := g.Rebalance
	return r != nil && r.Obsolete >= last && r.Settled && r.Blocks == 0 && !g.StaleMaps && !g.RolledBack && g.Restoring == ""
}
