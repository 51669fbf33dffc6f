package server

import (
	"math"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/tree"
)

// garbagePage bounds the freed blocks that one update reads.
const garbagePage = 4096

// recentGarbage sums up the blocks that a group has freed lately, for meta.StatFSResult. It reads each
// freed block once. Older blocks do not count even if they are still queued, for example for a
// chunk server that is down: a writer would wait for them in vain.
type recentGarbage struct {
	keep time.Duration // from freeing a block until its space can be used again

	mu      sync.Mutex // guards the fields below; leaf, but for the store's
	after   tree.FreedKey
	seconds []freedSecond
}

type freedSecond struct {
	at    time.Time
	bytes uint64
}

// update reads the blocks that were freed since the last update.
func (g *recentGarbage) update(v kv.View) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	list, err := tree.FreedBlocks(v, g.after, math.MaxInt64, garbagePage)
	for _, f := range list {
		at := time.Unix(0, f.At).Truncate(time.Second)
		if n := len(g.seconds); n == 0 || !g.seconds[n-1].at.Equal(at) {
			g.seconds = append(g.seconds, freedSecond{at: at})
		}
		g.seconds[len(g.seconds)-1].bytes += uint64(f.Len)
		g.after = f.Key
	}
	return err
}

// bytes returns the sum as of the last update.
func (g *recentGarbage) bytes(now time.Time) (sum uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seconds = slices.DeleteFunc(g.seconds, func(s freedSecond) bool { return now.Sub(s.at).Abs() > g.keep })
	for _, s := range g.seconds {
		sum += s.bytes
	}
	return sum
}
