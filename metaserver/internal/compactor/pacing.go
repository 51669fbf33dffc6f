package compactor

import (
	"context"
	"time"

	"agentdrive/internal/pace"
	"agentdrive/internal/retry"
)

// sleep pauses, which does not count as work.
func (c *Compactor) sleep(ctx context.Context, d time.Duration) error {
	if d < time.Millisecond {
		return ctx.Err()
	}
	timer := c.cfg.Clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-ctx.Done():
	}
	c.task = pace.Background.Begin(nil)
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
