// Package retry waits between attempts.
package retry

import (
	"context"
	"time"
)

// Sleep waits for d or until ctx ends, and returns ctx.Err().
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Backoff is a delay that doubles with each failure, from Min up to Max.
type Backoff struct{ Min, Max time.Duration }

// Delay returns the delay after a number of earlier failures; Min for none.
func (b Backoff) Delay(earlier int) time.Duration {
	d := b.Min
	for ; earlier > 0 && d < b.Max; earlier-- {
		d *= 2
	}
	return min(d, b.Max)
}

// Sleep is the function Sleep with b.Delay(earlier).
func (b Backoff) Sleep(ctx context.Context, earlier int) error { return Sleep(ctx, b.Delay(earlier)) }
