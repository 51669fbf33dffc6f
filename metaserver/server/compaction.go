package server

import (
	"context"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/compactor"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const compactionInterval = 10 * time.Second

func (s *Server) startCompactor(h *host) error {
	c, err := compactor.New(compactor.Config{
		ID: h.id, Group: compactionGroup{maintenanceGroup{h}, h.newWorker()}, Writes: &h.writes, Stores: s.chunks,
		Interval: s.cfg.CompactionInterval, FreeGrace: s.cfg.FreeGrace,
		Clock: s.cfg.Clock, Log: s.cfg.Log, Metrics: h.registry,
	})
	if err != nil {
		return err
	}
	s.background.Go(func() { c.Run(h.tasks) })
	return nil
}

// trackWrites tells the compactor and the rebalancer of the writes in an entry.
func (h *host) trackWrites(e *state.Entry) {
	for i := range e.Items {
		it := &e.Items[i]
		note := func(op meta.Op) {
			if c, ok := op.(*meta.Clone); ok {
				h.writes.NoteCopy(h.core.DriveOf(it.Session), c.Ino)
			}
			if w, ok := op.(*meta.Write); ok {
				h.writes.Note(h.core.DriveOf(it.Session), w)
				for _, b := range w.Blocks {
					h.env.Epochs.Note(b.Epoch)
				}
			}
		}
		switch command := it.Internal.(type) {
		case *state.InitDrive:
			h.writes.NoteCreated(command.Drive, e.Term)
		case *state.InitFork:
			h.writes.NoteCreated(command.Drive, e.Term)
		case *state.ReplayWriteLog:
			if w, ok := command.Op.(*meta.Write); ok {
				h.writes.Note(command.Drive, w)
			}
		case *state.StagePatch:
			for _, r := range command.Records {
				if ino, ok := tree.InodeOfKey(r.Key); ok {
					h.writes.NoteCopy(command.Drive, ino)
				}
			}
		}
		note(it.Op)
		for j := range it.Records {
			note(it.Records[j].Op)
		}
	}
}

// compactionGroup implements compactor.Group.
type compactionGroup struct {
	maintenanceGroup
	m *maintenance.Worker
}

func (g compactionGroup) Leading() (uint64, bool) {
	term, ok := g.h.group.IsLeading()
	return term, ok && g.h.clusterVersion() >= meta.GateCompaction && !g.h.isRestoring()
}

func (g compactionGroup) Submit(ctx context.Context, op state.Internal) error {
	h := g.h
	_, err := h.submit(ctx, op)
	// Also after an error, since the entry may still commit. The delay covers maps
	// that were read before the entry and whose leases are granted after it.
	if r, ok := op.(*state.Relocate); ok {
		h.clock.AfterFunc(g.m.FreeGrace/30, func() { h.mail.put(core.Relocated{Drive: r.Drive, Files: r.Files()}) })
	}
	return err
}

func (g compactionGroup) Cluster(ctx context.Context) (meta.MapReply, chunk.Grant, error) {
	err := g.m.RefreshMap(ctx, false)
	return g.m.Map, g.m.Grant(chunk.RightRead | chunk.RightWrite), err
}

func (g compactionGroup) FreeBytes() uint64 { return g.h.reader.free.Load() }
