package server

import (
	"context"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/placement"
)

// checkUntrusted checks the admitted frames of a stream that is not known to be trusted.
// errs.Unavailable: the client should try again.
func (g *guard) checkUntrusted(ctx context.Context, frames []meta.Frame) error {
	for _, f := range frames {
		switch f := f.(type) {
		case *meta.Open:
			// Servers that are too old for slices would also ignore the mark.
			if g.group.isLeading() && f.Capability.Facts.Untrusted() && !g.group.blocksConfined() {
				return errs.E("session.open", errs.Unavailable, "an untrusted token needs cluster version 3 on all servers", nil).
					WithHint("finish the upgrade, and start or remove the chunk servers that are down")
			}
		case *meta.OpFrame: // the core refuses an untrusted log
			if w, ok := f.Op.(*meta.Write); ok {
				for i := range w.Blocks {
					if err := g.checkPlacement(ctx, &w.Blocks[i]); err != nil {
						return err
					}
				}
			}
		}
	}
	return nil
}

// checkPlacement checks that a new block lists each member of its placement group once, and no
// other server.
func (g *guard) checkPlacement(ctx context.Context, b *meta.NewBlock) error {
	const op = "session.write"
	m, err := g.mapWithEpoch(ctx, b.Epoch)
	if err != nil {
		return errs.E(op, errs.Unavailable, "cannot read the cluster map", err)
	}
	members, listed := m.Members(b.PG, b.Epoch), slices.Concat(b.Acked, b.Missing)
	slices.Sort(members)
	slices.Sort(listed)
	if m.Pruned(b.Epoch) && len(listed) <= m.Copies { // the rebalancer asks who has it
		members = listed
	}
	if b.ID.IsAlias() || b.PG != placement.Group(b.ID, m.PGs) || !slices.Equal(listed, members) {
		text := fmt.Sprintf("block %s does not belong on the listed servers of placement group %d in epoch %d", b.ID, b.PG, b.Epoch)
		return errs.E(op, errs.Invalid, text, nil)
	}
	return nil
}

// mapWithEpoch returns a cluster map that has the placement epoch, if that exists. Epochs never change,
// but may be pruned.
func (g *guard) mapWithEpoch(ctx context.Context, epoch uint64) (m *meta.MapReply, err error) {
	m = g.placements.Load()
	for _, fresh := range []bool{false, true} {
		if err == nil && m != nil && epoch <= m.Epoch() {
			break
		}
		if m, err = g.cluster.Map(ctx, fresh); err == nil {
			g.placements.Store(m)
		}
	}
	return m, err
}
