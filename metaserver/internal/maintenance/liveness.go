package maintenance

import (
	"context"
	"errors"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Liveness runs on the leader of group 0. It marks a chunk server out when it has
// been down for too long, and active when it answers again.
type Liveness struct {
	m         *Worker
	term      uint64
	downSince map[chunk.ServerID]int64 // monotonic time
}

// Pass probes the chunk servers, and commits changes of their state.
func (l *Liveness) Pass(ctx context.Context) error {
	m, view := l.m, &l.m.Map
	if term, _ := m.Group.IsLeading(); term != l.term {
		l.term, l.downSince = term, map[chunk.ServerID]int64{}
	}
	if err := m.RefreshMap(ctx, false); err != nil || len(view.ChunkServers) < 2 || view.ClusterVersion < meta.GateRepair {
		clear(l.downSince)
		return err
	}
	answers, now := m.Probe(ctx), m.Clock.Mono()
	var active, answering int
	for _, s := range view.ChunkServers {
		if view.StateOf(meta.ChunkRef(s.ID)) == meta.ServerActive {
			active++
			if _, up := answers[s.ID]; up {
				answering++
			}
		}
	}
	// When most servers are silent, the fault is more likely the network's.
	canReplace := answering >= view.Copies && 2*answering >= active
	var all []error
	for _, s := range view.ChunkServers {
		_, up := answers[s.ID]
		_, known := l.downSince[s.ID]
		if up {
			delete(l.downSince, s.ID)
		} else if !known {
			l.downSince[s.ID] = now
		}
		op := &state.SetServerState{Server: meta.ChunkRef(s.ID), From: view.StateOf(meta.ChunkRef(s.ID))}
		switch {
		case up && op.From == meta.ServerOut:
			op.To = meta.ServerActive
			m.Log.Info("chunk server is back; moving its share of the blocks to it", "chunkserver", s.ID)
		case !up && op.From == meta.ServerActive && canReplace && time.Duration(now-l.downSince[s.ID]) >= view.DownAfter:
			op.To = meta.ServerOut
			m.Log.Warn("chunk server stays down; copying its blocks to other servers", "chunkserver", s.ID, "after", view.DownAfter)
		default:
			continue
		}
		if err := m.Group.Submit(ctx, op); !errs.Is(err, errs.Stale) {
			all = append(all, err)
		}
	}
	return errors.Join(all...)
}

// NewLiveness needs the Env of group 0.
func NewLiveness(env *Env) *Liveness {
	return &Liveness{m: NewWorker(env), downSince: map[chunk.ServerID]int64{}}
}

// Run checks the chunk servers until ctx ends.
func (l *Liveness) Run(ctx context.Context) {
	l.m.runWhileLeading(ctx, "checking chunk servers", nil, l.Pass)
}
