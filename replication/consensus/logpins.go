package consensus

import (
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// pinGrace is the least time for which the log is kept after a snapshot was made or sent.
	pinGrace = 5 * time.Second
	// replayFactor is how much longer than its snapshot took a follower may need for the
	// entries that were written meanwhile.
	replayFactor = 4
)

// logPins keeps the entries after a snapshot while a follower receives it. A busy group
// would otherwise cut them off, and send one snapshot after another.
type logPins struct {
	mu      sync.Mutex // leaf
	indexes []uint64
}

// pin keeps the entries from index on, until some time after release.
func (p *logPins) pin(index uint64) (release func(after time.Duration)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.indexes = append(p.indexes, index)
	return func(after time.Duration) {
		time.AfterFunc(after, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			i := slices.Index(p.indexes, index)
			p.indexes = slices.Delete(p.indexes, i, i+1)
		})
	}
}

// lastUnpinned returns the highest index up to which the log may be cut.
func (p *logPins) lastUnpinned() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.indexes) == 0 {
		return math.MaxUint64
	}
	return slices.Min(p.indexes) - 1
}
