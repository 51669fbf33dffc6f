package fuseclient

import (
	"context"
	"sync"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// An overwritten block takes space for another 30 s, so a loop that rewrites one small file can fill a large disk.
// A session therefore asks its leader about the garbage while it stores blocks, and follows two rules:
//
//   - If the garbage exceeds half of the free space, the session stores at most an eighth of that space in 30 s.
//     That leaves room for other writers, and for metadata servers on the same disk.
//   - If chunk servers refuse a block for lack of space, the session repeats it while there is garbage.
//
// No block waits longer than reserveTimeout for either rule.

const (
	// timeToFill is how long a slowed session would take to write as much as is free.
	timeToFill = 8 * 30 * time.Second
	// spaceInterval is the age at which a waiting block asks again, and also how long it waits for the answer.
	spaceInterval = time.Second
	// bytesPerQuestion is how much a session that is not slowed stores before it asks again.
	bytesPerQuestion = meta.MinGarbage / 4
)

// garbagePacer applies those rules. It is safe for concurrent use.
type garbagePacer struct {
	ask func(context.Context) (*meta.StatFSResult, bool)

	turn chan struct{} // has a token while a block waits for its time
	last time.Time     // when the last such block went ahead; guarded by turn

	mu      sync.Mutex // guards the fields below; leaf
	space   meta.StatFSResult
	asked   time.Time
	unasked int // bytes since then
}

func newGarbagePacer(ask func(context.Context) (*meta.StatFSResult, bool)) *garbagePacer {
	return &garbagePacer{ask: ask, turn: make(chan struct{}, 1)}
}

// askSpace is garbagePacer.ask.
func (r *runner) askSpace(ctx context.Context) (*meta.StatFSResult, bool) {
	space, ok := r.do(kernel.NewCall(ctx.Done(), 0), core.GetSpace{}).Result.(*meta.StatFSResult)
	return space, ok
}

// current counts the bytes of a block, and returns the newest answer. It asks first if enough bytes were counted,
// or if the block is waiting and the answer is old. Other blocks go on meanwhile.
func (p *garbagePacer) current(ctx context.Context, bytes int, isWaiting bool) meta.StatFSResult {
	p.mu.Lock()
	p.unasked += bytes
	space, isDue := p.space, p.unasked >= bytesPerQuestion || isWaiting && time.Since(p.asked) >= spaceInterval
	if isDue {
		p.asked, p.unasked = time.Now(), 0
	}
	p.mu.Unlock()
	if isDue {
		return p.refresh(ctx)
	}
	return space
}

// refresh asks the leader. Without an answer, it returns the previous one.
func (p *garbagePacer) refresh(ctx context.Context) meta.StatFSResult {
	ctx, cancel := context.WithTimeout(ctx, spaceInterval)
	defer cancel()
	space, ok := p.ask(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	if ok {
		p.space = *space
	}
	return p.space
}

// pauseFor returns the time from the previous block to one of this size.
func pauseFor(space meta.StatFSResult, bytes int) time.Duration {
	if space.Garbage < max(meta.MinGarbage, space.FreeBytes/2) {
		return 0
	}
	return time.Duration(min(float64(timeToFill)*float64(bytes)/float64(space.FreeBytes+1), float64(reserveTimeout)))
}

// await waits until a block may be stored.
func (p *garbagePacer) await(ctx context.Context, bytes int) {
	began := time.Now()
	if pauseFor(p.current(ctx, bytes, false), bytes) == 0 {
		return
	}
	p.turn <- struct{}{}
	defer func() { <-p.turn }()
	for time.Since(began) < reserveTimeout {
		left := time.Until(p.last.Add(pauseFor(p.current(ctx, 0, true), bytes)))
		if left <= 0 || retry.Sleep(ctx, min(left, spaceInterval)) != nil {
			break
		}
	}
	p.last = time.Now()
}

// expectsSpace reports whether a block that did not fit may fit later.
func (p *garbagePacer) expectsSpace(ctx context.Context) bool {
	return p.refresh(ctx).Garbage >= meta.MinGarbage
}
