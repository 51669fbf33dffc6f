package store

import "sync"

// Bounds of a cache.
const (
	maxCachedValue = 1 << 10 // bytes of a key and its value
	maxCachedKeys  = 1 << 14 // in each of the two maps
)

// cache holds parts of Badger's latest commit, because Badger searches all its tables for each read.
// Most reads are answered by spans (spans.go). Keys that are read in no useful order are kept singly.
// The zero value is empty.
type cache struct {
	mu            sync.Mutex // guards the fields; leaf
	index         uint64     // of the latest commit
	spans         spanSet
	recent, older map[string]cachedValue
}

type cachedValue struct {
	val   []byte
	ok    bool
	since uint64 // views of earlier commits cannot use it
}

// get returns the value of a key that is kept singly, if it is known for the view of a commit.
func (c *cache) get(key []byte, at uint64) (v cachedValue, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if v, known = c.recent[string(key)]; !known {
		if v, known = c.older[string(key)]; known {
			c.addLocked(key, v)
		}
	}
	return v, known && v.since <= at
}

// add records what the view of a commit has read. It keeps v.val.
func (c *cache) add(key []byte, v cachedValue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if v.since == c.index && len(key)+len(v.val) <= maxCachedValue {
		c.addLocked(key, v)
	}
}

func (c *cache) addLocked(key []byte, v cachedValue) {
	if c.recent == nil || len(c.recent) >= maxCachedKeys {
		c.recent, c.older = map[string]cachedValue{}, c.recent
	}
	c.recent[string(key)] = v
}

// span returns the span around a key in the view of a commit, or nil.
func (c *cache) span(key []byte, at uint64) *span {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.spans.around(key)
	if s == nil || s.since > at {
		return nil
	}
	c.spans.used(s)
	return s
}

// planSpan returns where a new span from a key must end, and the factor for its bounds.
// The limit is nil if the view of a commit should not read ahead.
func (c *cache) planSpan(key []byte, at uint64) (limit []byte, factor int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at != c.index {
		return nil, 0
	}
	if c.spans.endsAt(key) {
		return c.spans.plan(key), sequentialFactor
	}
	return c.spans.plan(key), 1
}

// addSpan records what the view of a commit has read.
func (c *cache) addSpan(s *span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.since == c.index {
		c.spans.add(s)
	}
}

// commit applies the writes of a commit, which ascend. It must be called before a view of that commit can be opened.
func (c *cache) commit(index uint64, writes []write) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index = index
	c.spans.commit(index, writes)
	for _, w := range writes {
		delete(c.older, string(w.key))
		if _, cached := c.recent[string(w.key)]; cached && len(w.key)+len(w.val) <= maxCachedValue {
			c.recent[string(w.key)] = cachedValue{w.val, !w.deleted, index}
		} else if cached {
			delete(c.recent, string(w.key))
		}
	}
}
