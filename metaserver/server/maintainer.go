package server

import (
	"context"
	"errors"
	"sync/atomic"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// maintainer does the periodic work of a drive group's leader.
type maintainer struct {
	*maintenance.Worker
	h        *host
	repairer *maintenance.Repairer
	deleter  *maintenance.Deleter
	passes   uint64
	trends   map[chunk.ServerID]maintenance.SpaceTrend

	nearlyFull atomic.Pointer[fullDisks] // the chunk servers at the last measurement
}

func newMaintainer(h *host) *maintainer {
	w := h.newWorker()
	return &maintainer{
		Worker: w, h: h, repairer: maintenance.NewRepairer(w), deleter: maintenance.NewDeleter(w), trends: map[chunk.ServerID]maintenance.SpaceTrend{},
	}
}

func (m *maintainer) pass(ctx context.Context) error {
	garbage, err := m.deleter.Next() // before the map is fetched
	if err != nil {
		return err
	}
	if err := m.endOutlived(ctx); err != nil {
		return err
	}
	if err := m.BeginPass(ctx, !garbage.Empty()); err != nil {
		return err
	}
	return errors.Join(m.confineBlocks(ctx), m.repairer.Repair(ctx), m.deleter.Delete(ctx, garbage), m.measure(ctx))
}

// endOutlived ends the sessions whose token has expired.
func (m *maintainer) endOutlived(ctx context.Context) error {
	list, err := readBy(m.Read, state.Outlived, m.Clock.Now().Unix())
	for _, id := range list {
		m.Log.Info("ending a session whose token has expired", "group", m.h.id, "session", uint64(id))
		if _, closed := m.h.submit(ctx, &state.CloseSession{Session: id}); !errs.Is(closed, errs.Again) { // it ends after its write log
			err = errors.Join(err, closed)
		}
	}
	return err
}

// confineBlocks switches the group to slices once every chunk server serves them.
// Only servers decide this: what a client says about its version plays no part.
func (m *maintainer) confineBlocks(ctx context.Context) error {
	if m.h.blocksConfined() || m.h.clusterVersion() < meta.GateConfinement {
		return nil
	}
	err := m.checkSlices(ctx)
	if maintenance.Away(err) || errs.Is(err, errs.Unsupported) {
		return nil
	}
	if err == nil {
		_, err = m.h.submit(ctx, &state.ConfineBlocks{})
	}
	if err == nil {
		m.Log.Info("subtree sessions are confined to byte ranges of blocks", "group", m.h.id)
	}
	return err
}

func (m *maintainer) checkSlices(ctx context.Context) error {
	if err := m.RefreshMap(ctx, true); err != nil {
		return err
	}
	check := func(ctx context.Context, c *chunkclient.Client) error { return c.CheckSlices(ctx) }
	for _, s := range m.Map.ChunkServers {
		if err := m.Ask(ctx, s.ID, check); err != nil {
			return err
		}
	}
	return nil
}

// spacePasses is the number of passes from one measurement of the space on
// chunk servers to the next.
const spacePasses = 10

// measure asks the chunk servers for their free space. One that does not
// answer has none: nothing can be written there. While there is much garbage, it measures
// in each pass, because mounts then pace their writes by the result.
func (m *maintainer) measure(ctx context.Context) error {
	m.passes++
	isDue := m.passes%spacePasses == 1
	if !isDue && m.h.reader.garbage.bytes(m.Clock.Now()) < meta.MinGarbage {
		return nil
	}
	var sum uint64
	nearlyFull := &fullDisks{chunks: map[chunk.ServerID]uint64{}, cluster: m.Map}
	if isDue {
		defer m.nearlyFull.Store(nearlyFull)
	}
	for _, c := range m.Map.ChunkServers {
		if m.Map.StateOf(meta.ChunkRef(c.ID)) != meta.ServerActive {
			continue
		}
		err := m.Ask(ctx, c.ID, func(ctx context.Context, cc *chunkclient.Client) error {
			st, err := cc.Status(ctx)
			if err == nil && !st.ReadOnly {
				sum += st.Free
			}
			if err == nil && isDue {
				trend := m.trends[c.ID]
				if trend.Add(m.Clock.Mono(), st) {
					nearlyFull.chunks[c.ID] = st.Used
				}
				m.trends[c.ID] = trend
			}
			return err
		})
		if err != nil && !maintenance.Away(err) {
			return err
		}
	}
	if len(m.Map.ChunkServers) > 0 {
		// A full cluster says 1: 0 means that nobody knows.
		m.h.reader.free.Store(max(sum/uint64(max(m.Map.Copies, 1)), 1))
	}
	return nil
}
