package fuseclient

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/metaserver/meta"
)

// The clock is synctest's.
func TestPaceOfBlocks(t *testing.T) {
	const block, blocks = 4 << 20, 20
	const slowed = (blocks - bytesPerQuestion/block) * time.Second // after the first of them has asked
	for name, c := range map[string]struct {
		garbage, free uint64
		collected     time.Duration // when the garbage is gone
		want          time.Duration
	}{
		"no garbage on a full disk":     {0, 1, time.Hour, 0},
		"little garbage on a full disk": {meta.MinGarbage - 1, 1, time.Hour, 0},
		"garbage beside much space":     {1 << 30, 3 << 30, time.Hour, 0},
		"garbage beside little space":   {1 << 30, 240*block - 1, time.Hour, slowed},
		"garbage that is collected":     {1 << 30, 1, 5 * time.Second, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				p := newGarbagePacer(func(context.Context) (*meta.StatFSResult, bool) {
					if time.Since(began) >= c.collected {
						return &meta.StatFSResult{FreeBytes: c.free + c.garbage}, true
					}
					return &meta.StatFSResult{FreeBytes: c.free, Garbage: c.garbage}, true
				})
				for range blocks {
					p.await(t.Context(), block)
				}
				if got := time.Since(began); got != c.want {
					t.Errorf("the blocks have taken %v, want %v", got, c.want)
				}
				if got, want := p.expectsSpace(t.Context()), c.garbage >= meta.MinGarbage && c.collected == time.Hour; got != want {
					t.Errorf("a refused block is repeated: %v", got)
				}
			})
		})
	}
}

func TestBlocksDoNotWaitForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newGarbagePacer(func(context.Context) (*meta.StatFSResult, bool) {
			return &meta.StatFSResult{FreeBytes: 1, Garbage: 1 << 30}, true
		})
		p.refresh(t.Context())
		began := time.Now()
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() { p.await(t.Context(), 1<<20) })
		}
		wg.Wait()
		if time.Since(began) != reserveTimeout {
			t.Errorf("the blocks have waited for %v", time.Since(began))
		}
	})
}
