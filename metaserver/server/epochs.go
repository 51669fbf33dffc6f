package server

import (
	"context"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// prunePasses is the number of maintenance passes between two attempts to prune epochs.
const prunePasses = 60

// pruneEpochs forgets the obsolete placement epochs once no group has a block in them. The
// rebalancer finds a block that a mount with a very old map publishes there later.
func (m *maintainer) pruneEpochs(ctx context.Context) error {
	if m.passes++; m.passes%prunePasses != 1 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return m.pruneEpochsIfLeft(ctx, func(group uint32) (*meta.GroupReply, error) {
		g := new(meta.GroupReply)
		return g, m.s.callGroup(ctx, group, meta.CallGroup, &meta.GroupCall{Group: group, Audit: true, Paged: true}, g)
	})
}

func (m *maintainer) pruneEpochsIfLeft(ctx context.Context, reportOf func(group uint32) (*meta.GroupReply, error)) error {
	view, err := m.Cluster.Map(ctx, false)
	if err != nil || view.Obsolete() == 0 || view.Pruned(view.Obsolete()) {
		return err
	}
	for group := uint32(1); group <= uint32(view.Groups); group++ {
		if g, err := reportOf(group); err != nil || !hasLeftEpochs(g, view.Obsolete()) {
			return err
		}
	}
	_, err = m.h.submit(ctx, &state.PruneEpochs{Last: view.Obsolete()})
	return err
}

// hasLeftEpochs reports whether nothing of a group needs the epochs up to last. A mount of the
// first release would wait for ever for one that a cached extent map names.
func hasLeftEpochs(g *meta.GroupReply, last uint64) bool {
	r := g.Rebalance
	return r != nil && r.Obsolete >= last && r.Settled && r.Blocks == 0 && !g.StaleMaps && !g.RolledBack && g.Restoring == ""
}
