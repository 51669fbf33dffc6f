package transfer

import (
	"context"
	"sync"

	"agentdrive/fuseclient/pathfs"
)

// groupSync makes the drafts of many small files durable together, so that they share blocks.
// A sync of each draft would store a block for each. Safe for concurrent use.
type groupSync struct {
	running sync.Mutex // held during a sync

	mu   sync.Mutex   // guards next; leaf
	next func() error // the sync that has not started yet, or nil
}

// await returns when the session's earlier changes are durable.
func (g *groupSync) await(ctx context.Context, s *pathfs.Tree) error {
	g.mu.Lock()
	if g.next == nil {
		g.next = sync.OnceValue(func() error {
			g.running.Lock()
			defer g.running.Unlock()
			g.mu.Lock()
			g.next = nil
			g.mu.Unlock()
			return s.Sync(ctx)
		})
	}
	next := g.next
	g.mu.Unlock()
	return next()
}
