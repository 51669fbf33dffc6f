package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// probe asks all chunk servers at once, and returns the status of those that answer.
func (m *maintainer) probe(ctx context.Context) map[chunk.ServerID]chunk.Status {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	answers := map[chunk.ServerID]chunk.Status{}
	for _, s := range m.view.ChunkServers {
		wg.Go(func() {
			c, err := m.s.chunks.Client(s.ID)
			if err != nil {
				return
			}
			if status, err := c.Status(ctx); err == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[s.ID] = status
			}
		})
	}
	wg.Wait()
	return answers
}

// liveness runs on the leader of group 0. It marks a chunk server out when it has
// been down for too long, and active when it answers again.
type liveness struct {
	m         *maintainer
	term      uint64
	downSince map[chunk.ServerID]int64 // monotonic time
}

func (l *liveness) pass(ctx context.Context) error {
	m, view := l.m, &l.m.view
	if term, _ := m.h.group.IsLeading(); term != l.term {
		l.term, l.downSince = term, map[chunk.ServerID]int64{}
	}
	if err := m.refreshMap(ctx, false); err != nil || len(view.ChunkServers) < 2 || view.ClusterVersion < meta.ClusterV2 {
		clear(l.downSince)
		return err
	}
	answers, now := m.probe(ctx), m.s.cfg.Clock.Mono()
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
			m.s.cfg.Log.Info("chunk server is back; moving its share of the blocks to it", "chunkserver", s.ID)
		case !up && op.From == meta.ServerActive && canReplace && time.Duration(now-l.downSince[s.ID]) >= view.DownAfter:
			op.To = meta.ServerOut
			m.s.cfg.Log.Warn("chunk server stays down; copying its blocks to other servers", "chunkserver", s.ID, "after", view.DownAfter)
		default:
			continue
		}
		if _, err := m.h.submit(ctx, op); !errs.Is(err, errs.Stale) {
			all = append(all, err)
		}
	}
	return errors.Join(all...)
}
