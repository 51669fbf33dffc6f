package consensus

import (
	"slices"
	"sync"

	"agentdrive/internal/disk"
	"agentdrive/replication/store"
)

// logSizes remembers the sizes of the log's entries. Safe for concurrent use.
type logSizes struct {
	mu    sync.Mutex // guards the fields below; leaf
	first uint64     // the index of sizes[0]
	sizes []uint32
}

// note records the newest entry, which may replace others or follow a snapshot.
func (s *logSizes) note(index uint64, size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index < s.first || index > s.first+uint64(len(s.sizes)) {
		s.first = index
	}
	s.sizes = append(s.sizes[:index-s.first], uint32(size))
}

// forget drops the entries before first.
func (s *logSizes) forget(first uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := min(first-min(first, s.first), uint64(len(s.sizes)))
	s.first, s.sizes = s.first+n, s.sizes[n:]
}

// newest returns how many of the last entries fit into limit bytes, and the index of the entry
// before them, which is 0 if all fit.
func (s *logSizes) newest(limit uint64) (entries, excess uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, size := range slices.Backward(s.sizes) {
		if uint64(size) > limit {
			return entries, s.first + uint64(i)
		}
		limit -= uint64(size)
		entries++
	}
	return entries, 0
}

// maxReplay is how many entries may be applied beyond the durable ones. A start after a crash applies them again.
const maxReplay = 1 << 16

// boundReplay flushes for entries that rewrite the same records, and so hardly fill a memory table.
func boundReplay(state *store.Store, stats store.Stats, reserve *disk.Reserve) error {
	if stats.Applied.Index <= stats.Durable+maxReplay || reserve.Check() != nil {
		return nil
	}
	durable, err := state.Durable()
	if err == nil && stats.Applied.Index > durable+maxReplay {
		err = state.Flush()
	}
	return err
}

// boundLog cuts the log to Tuning.TrailingBytes once it is a quarter longer.
func (g *Group) boundLog() error {
	first, err := g.log.FirstIndex()
	if err != nil {
		return err
	}
	g.log.sizes.forget(first)
	limit := g.cfg.Tuning.TrailingBytes
	_, excess := g.log.sizes.newest(limit + limit/4)
	if excess == 0 || excess > g.state.Applied().Index || g.cfg.Reserve.Check() != nil {
		return nil
	}
	// Entries that change little, such as refused writes, never fill a memory table.
	durable, err := g.state.Durable()
	if err == nil && durable < excess {
		err = g.state.Flush()
	}
	if err == nil {
		entries, _ := g.log.sizes.newest(limit)
		g.cutLogTo(max(entries, 1))
	}
	return err
}
