package compactor

import (
	"context"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/retry"
)

const (
	minWork = 5 * time.Millisecond // between two rests
	maxRest = 2 * time.Second      // longer work was spent waiting for a server
)

// throttle limits the share of time in which its goroutine works.
type throttle struct {
	clock clock.Clock
	woke  int64
}

// rest sleeps for a multiple of the time since the last sleep.
func (t *throttle) rest(ctx context.Context, factor time.Duration) error {
	if worked := time.Duration(t.clock.Mono() - t.woke); worked >= minWork {
		return t.sleep(ctx, min(factor*worked, maxRest))
	}
	return ctx.Err()
}

func (t *throttle) sleep(ctx context.Context, d time.Duration) error {
	if d < time.Millisecond {
		return ctx.Err()
	}
	timer := t.clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-ctx.Done():
	}
	t.woke = t.clock.Mono()
	return ctx.Err()
}

// backoff is a pause that doubles with each failure.
type backoff struct {
	failures int
	until    int64 // monotonic time
}

func (b *backoff) extend(now int64, interval time.Duration, limit int64) {
	b.until = now + int64(retry.Backoff{Min: interval, Max: time.Duration(limit) * interval}.Delay(b.failures))
	b.failures++
}
