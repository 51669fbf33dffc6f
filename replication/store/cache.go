package store

import (
	"bytes"
	"slices"
	"sync"
)

// Bounds of a cache.
const (
	maxCachedValue = 1 << 10 // bytes of a key and its value
	maxCachedKeys  = 1 << 14 // in each of the two maps
	maxRanges      = 32
	maxRangeKeys   = 1 << 10
	// minSkipped is how many deleted keys and old versions a scan must pass for its range to be cached.
	minSkipped = 16
)

// cache holds keys and ranges of Badger's latest commit that are read again and again. Every request reads
// the same few records, and Badger searches all its tables for each. And a scan of a range that keeps
// changing, such as a busy directory, passes all its deleted keys until they are compacted.
// The zero value is empty.
type cache struct {
	mu            sync.Mutex // guards the fields; leaf
	index         uint64     // of the latest commit
	recent, older map[string]cachedValue
	ranges        []cachedRange // the most recently used first
}

type cachedValue struct {
	val   []byte
	ok    bool
	since uint64 // views of earlier commits cannot use it
}

type cachedRange struct {
	lo, hi []byte
	pairs  []pair // ascending; replaced, never changed, once the commit since is visible
	since  uint64
}

func (r *cachedRange) search(key []byte) (int, bool) {
	return slices.BinarySearchFunc(r.pairs, key, func(p pair, key []byte) int { return bytes.Compare(p.Key, key) })
}

// get returns the value of a key in the view of a commit, if it is known.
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

// scan returns the pairs from lo to hi in the view of a commit, if they are known.
func (c *cache) scan(lo, hi []byte, at uint64) (pairs []pair, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, r := range c.ranges {
		if r.since <= at && bytes.Compare(r.lo, lo) <= 0 && bytes.Compare(hi, r.hi) <= 0 {
			copy(c.ranges[1:], c.ranges[:i])
			c.ranges[0] = r
			from, _ := r.search(lo)
			to, _ := r.search(hi)
			return r.pairs[from:max(from, to)], true
		}
	}
	return nil, false
}

// addRange records what the view of a commit has scanned.
func (c *cache) addRange(r cachedRange) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.since == c.index {
		c.ranges = slices.Insert(c.ranges[:min(len(c.ranges), maxRanges-1)], 0, r)
	}
}

// commit applies the writes of a commit. It must be called before a view of that can be opened.
func (c *cache) commit(index uint64, writes []write) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index = index
	for _, w := range writes {
		fits := len(w.key)+len(w.val) <= maxCachedValue
		delete(c.older, string(w.key))
		if _, cached := c.recent[string(w.key)]; cached && fits {
			c.recent[string(w.key)] = cachedValue{w.val, !w.deleted, index}
		} else if cached {
			delete(c.recent, string(w.key))
		}
		for i := len(c.ranges) - 1; i >= 0; i-- {
			r := &c.ranges[i]
			if bytes.Compare(r.lo, w.key) > 0 || bytes.Compare(w.key, r.hi) >= 0 {
				continue
			}
			r.write(index, pair{w.key, w.val}, w.deleted)
			if !fits || len(r.pairs) > maxRangeKeys {
				c.ranges = slices.Delete(c.ranges, i, i+1)
			}
		}
	}
}

func (r *cachedRange) write(index uint64, p pair, deleted bool) {
	if r.since != index {
		r.pairs, r.since = slices.Clone(r.pairs), index
	}
	switch i, found := r.search(p.Key); {
	case found && deleted:
		r.pairs = slices.Delete(r.pairs, i, i+1)
	case found:
		r.pairs[i] = p
	case !deleted:
		r.pairs = slices.Insert(r.pairs, i, p)
	}
}
