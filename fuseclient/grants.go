package fuseclient

import (
	"context"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
)

// blockGrants keeps the newest block grant that the metadata servers sent for
// the session. Safe for concurrent use.
type blockGrants struct {
	clock clock.Clock

	mu    sync.Mutex // guards the fields below; leaf
	grant chunk.Grant
	until int64         // monotonic ns; after it the chunk servers refuse the grant
	fresh chan struct{} // closed and replaced when a grant comes
}

func newBlockGrants(c clock.Clock) *blockGrants {
	return &blockGrants{clock: c, fresh: make(chan struct{})}
}

// put installs a grant that was sent at now (the servers' clock, in Unix
// nanoseconds).
func (g *blockGrants) put(grant chunk.Grant, now int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.grant = grant
	g.until = g.clock.Mono() + grant.Expires*1e9 - now
	close(g.fresh)
	g.fresh = make(chan struct{})
}

// latest returns the grant, even if it has expired.
func (g *blockGrants) latest() chunk.Grant {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.grant
}

// current returns the grant. If it has expired because no metadata server
// answers, current waits for the next one.
func (g *blockGrants) current(ctx context.Context) (chunk.Grant, error) {
	for {
		g.mu.Lock()
		grant, good, fresh := g.grant, g.clock.Mono() < g.until-int64(time.Second), g.fresh
		g.mu.Unlock()
		if good {
			return grant, nil
		}
		select {
		case <-fresh:
		case <-ctx.Done():
			return grant, errs.E("mount.grant", errs.Unavailable, "the grant for blocks has expired, and no metadata server renews it", ctx.Err())
		}
	}
}
