package engine

import (
	"context"

	"agentdrive/chunkserver/chunk"
)

var _ chunk.HealthReporter = (*Store)(nil)

const diskHangs = "the disk does not complete writes"

// Health implements chunk.HealthReporter. If more blocks are damaged than fit in
// a reply, each call returns an arbitrary subset.
func (s *Store) Health(ctx context.Context, g chunk.Grant) (chunk.Health, error) {
	if err := s.admit(ctx, "chunk.health", g, chunk.RightRead); err != nil {
		return chunk.Health{}, err
	}
	h := chunk.Health{Incarnation: s.incarnation, Server: s.cfg.Server}
	if s.cfg.Watchdog.Hung() { // a writer may hold the lock
		h.Failure = diskHangs
		return h, nil
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.failed != nil {
		h.Failure = s.failed.Error()
	}
	for id := range s.unreadable {
		if h.Damaged = append(h.Damaged, id); len(h.Damaged) == chunk.MaxPerCall {
			break
		}
	}
	return h, nil
}

// Incarnation returns chunk.Health.Incarnation.
func (s *Store) Incarnation() uint64 { return s.incarnation }

// DamagedBlocks counts the stored blocks that failed to read and have not been
// replaced.
func (s *Store) DamagedBlocks() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.unreadable)
}

// markUnreadable durably records a failed read, unless the record has been replaced since.
func (s *Store) markUnreadable(it item) {
	if s.noteUnreadable(it) {
		s.listDamage(it)
	}
}

// noteUnreadable does so in memory, and reports whether that is news.
func (s *Store) noteUnreadable(it item) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if current, ok := s.index.Get(it); !ok || current.at != it.at || s.unreadable[it.id] {
		return false
	}
	s.unreadable[it.id] = true
	return true
}

// markReadable clears a transient read error after the whole block was verified.
func (s *Store) markReadable(id chunk.BlockID) {
	if s.isUnreadable(id) {
		s.mu.Lock()
		delete(s.unreadable, id)
		s.mu.Unlock()
	}
}

func (s *Store) isUnreadable(id chunk.BlockID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.unreadable[id]
}
