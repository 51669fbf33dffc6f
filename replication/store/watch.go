package store

import (
	"maps"
	"slices"

	"agentdrive/internal/kv"
)

// Watch collects the keys with one prefix that commits write, for a cache of them.
type Watch struct {
	s      *Store
	prefix []byte
	limit  int

	// Guarded by s.mu.
	gen     *generation     // of the last view
	written map[string]bool // since the last view; nil if unknown
}

// Watch starts a watch that holds at most limit keys. Each open one adds a little to every commit.
func (s *Store) Watch(prefix []byte, limit int) *Watch {
	w := &Watch{s: s, prefix: prefix, limit: limit}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watches = append(s.watches, w)
	return w
}

// View is Store.View, and also returns the keys that were written since the last call. These are
// not complete at the first call, past the limit, and after Restore or Close.
func (w *Watch) View() (v *View, written []string, complete bool, err error) {
	s := w.s
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil, nil, false, errClosed("store.view")
	}
	v, keys := s.viewLocked(), w.written
	complete = keys != nil && w.gen == s.gen && slices.Contains(s.watches, w)
	w.gen, w.written = s.gen, map[string]bool{}
	s.mu.Unlock()
	return v, slices.Collect(maps.Keys(keys)), complete, nil
}

// Close ends the watch.
func (w *Watch) Close() {
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	w.s.watches = slices.DeleteFunc(w.s.watches, func(other *Watch) bool { return other == w })
}

func (w *Watch) recordLocked(commit *kv.Overlay) {
	if w.written == nil {
		return
	}
	commit.EachKey(w.prefix, func(key []byte) { w.written[string(key)] = true })
	if len(w.written) > w.limit {
		w.written = nil
	}
}
