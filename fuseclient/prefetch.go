package fuseclient

import (
	"context"
	"sync"

	"agentdrive/fuseclient/core"
)

const (
	prefetchWorkers = 4    // per session
	prefetchQueue   = 4096 // ranges; more are dropped
)

// blockPrefetcher loads ranges of blocks into the cache in the background. It has no
// goroutines while it is idle. Safe for concurrent use.
type blockPrefetcher struct {
	load  func(context.Context, *core.Piece) error
	spawn func(func())

	mu      sync.Mutex // guards the fields below; leaf
	queue   []core.Piece
	workers int
}

// add queues ranges without blocking. They are loaded until ctx ends.
func (p *blockPrefetcher) add(ctx context.Context, pieces []core.Piece) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue = append(p.queue, pieces[:min(len(pieces), prefetchQueue-len(p.queue))]...)
	for p.workers < min(prefetchWorkers, len(p.queue)) {
		p.workers++
		p.spawn(func() { p.work(ctx) })
	}
}

func (p *blockPrefetcher) work(ctx context.Context) {
	var err error
	for {
		p.mu.Lock()
		// After a failure the rest is left to the reads, which retry and report errors.
		if err != nil || len(p.queue) == 0 || ctx.Err() != nil {
			p.queue = nil
			p.workers--
			p.mu.Unlock()
			return
		}
		piece := p.queue[0]
		p.queue = p.queue[1:]
		p.mu.Unlock()
		err = p.load(ctx, &piece)
	}
}
