package retry

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelay(t *testing.T) {
	b := Backoff{Min: time.Second, Max: 30 * time.Second}
	for earlier, seconds := range map[int]time.Duration{-1: 1, 0: 1, 1: 2, 4: 16, 5: 30, 64: 30, math.MaxInt: 30} {
		if got := b.Delay(earlier); got != seconds*time.Second {
			t.Errorf("Delay(%d) = %v, want %d s", earlier, got, seconds)
		}
	}
}

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if err := Sleep(ctx, time.Second); err != nil || time.Since(start) != time.Second {
			t.Errorf("a short sleep returned %v after %v", err, time.Since(start))
		}
		if err := Sleep(ctx, time.Hour); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Minute {
			t.Errorf("a long sleep returned %v after %v", err, time.Since(start))
		}
	})
}
