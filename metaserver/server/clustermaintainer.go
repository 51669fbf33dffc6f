package server

import (
	"context"
	"errors"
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

	passes uint64
}

// pass gives a new cluster its record, and completes creations and
// deletions of drives that a crash interrupted.
func (m *clusterMaintainer) pass(ctx context.Context) error {
	var current state.ClusterMap
	var formed bool
	drives, err := read(m.replicas.root.view, func(v kv.View) (_ []state.Drive, err error) {
		if current, formed, err = state.ReadMap(v); err != nil {
			return nil, err
		}
		return state.Drives(v)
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
	all := []error{m.addGroups(ctx, current.Cluster.Groups), m.pruneEpochs(ctx)}
	silent := map[uint32]bool{} // groups; each of their drives would cost another timeout
	present := m.drives.checker.beginPass(drives)
	for _, d := range drives {
		if silent[d.Group] {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		if d.Deleting {
			err := m.drives.finishDelete(ctx, d, false)
			if !errs.Is(err, errs.Busy) { // whoever asked has taken the mark off, or will
				all = append(all, err)
			}
		} else if !present[d.ID] {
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
