package server

import (
	"context"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/compactor"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const compactionInterval = 10 * time.Second

func (s *Server) startCompactors() error {
	for _, h := range s.hosts[1:] {
		c, err := compactor.New(compactor.Config{
			ID: h.id, Group: compactionGroup{newMaintainer(s, h)}, Writes: &h.writes, Stores: s.chunks,
			Interval: s.cfg.CompactionInterval, FreeGrace: s.cfg.FreeGrace,
			Clock: s.cfg.Clock, Log: s.cfg.Log, Metrics: s.cfg.Metrics,
		})
		if err != nil {
			return err
		}
		s.chores.Go(func() { c.Run(s.ctx) })
	}
	return nil
}

// trackWrites tells the compactor and the rebalancer of the writes in an entry.
func (h *host) trackWrites(e *state.Entry) {
	for i := range e.Items {
		it := &e.Items[i]
		note := func(op meta.Op) {
			if w, ok := op.(*meta.Write); ok {
				h.writes.Note(h.core.DriveOf(it.Session), w)
				h.noteEpochs(w.Blocks)
			}
		}
		note(it.Op)
		for j := range it.Records {
			note(it.Records[j].Op)
		}
	}
}

// compactionGroup implements compactor.Group.
type compactionGroup struct{ m *maintainer }

func (g compactionGroup) Leading() (uint64, bool) {
	term, ok := g.m.h.group.IsLeading()
	return term, ok && g.m.h.clusterVersion() >= meta.ClusterV2
}

func (g compactionGroup) View(fn func(kv.View, uint64) error) error {
	v, err := g.m.h.group.View()
	if err != nil {
		return err
	}
	defer v.Release()
	return fn(v, v.Applied().Index)
}

func (g compactionGroup) Submit(ctx context.Context, op state.Internal) error {
	h := g.m.h
	_, err := h.submit(ctx, op)
	// Also after an error, since the entry may still commit. The delay covers maps
	// that were read before the entry and whose leases are granted after it.
	if r, ok := op.(*state.Relocate); ok {
		h.clock.AfterFunc(g.m.s.cfg.FreeGrace/30, func() { h.mail.put(core.Relocated{Drive: r.Drive, Files: r.Files()}) })
	}
	return err
}

func (g compactionGroup) Cluster(ctx context.Context) (meta.MapReply, chunk.Grant, error) {
	err := g.m.refreshMap(ctx, false)
	return g.m.view, g.m.grant(chunk.RightRead | chunk.RightWrite), err
}

func (g compactionGroup) FreeBytes() uint64 { return g.m.h.space.free.Load() }
