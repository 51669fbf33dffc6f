package extentmap

import (
	"container/list"
	"errors"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// Cache holds maps within a memory limit, and evicts the least recently used. It is
// not safe for concurrent use.
type Cache struct {
	limit int
	table btree.Map[meta.Ino, *Map]
	lru   list.List // of *Map, newest first
	cost  int
}

// New returns a cache of about limit bytes.
func New(limit int) *Cache { return &Cache{limit: limit} }

// Has reports whether a file has a map, without counting as a use.
func (c *Cache) Has(ino meta.Ino) bool {
	_, ok := c.table.Get(ino)
	return ok
}

// Get returns the map of a file, or nil.
func (c *Cache) Get(ino meta.Ino) *Map {
	m, ok := c.table.Get(ino)
	if !ok {
		return nil
	}
	c.lru.MoveToFront(m.elem)
	return m
}

// Fill adds ranges that were read at a content version, where nothing is known yet.
// It creates the map if needed, and returns it.
func (c *Cache) Fill(ino meta.Ino, version uint64, ranges ...Range) *Map {
	m := c.Get(ino)
	if m == nil {
		m = &Map{Version: version, ino: ino}
		m.elem = c.lru.PushFront(m)
		c.table.Set(ino, m)
		c.cost += m.cost()
	}
	m.Version = min(m.Version, version)
	c.update(m, ranges, m.fill)
	return m
}

// Overwrite records new content of ranges. It retains what they point to.
func (c *Cache) Overwrite(m *Map, ranges ...Range) { c.update(m, ranges, m.set) }

func (c *Cache) update(m *Map, ranges []Range, apply func(Range)) {
	c.cost -= m.cost()
	if m.cost() > c.limit/2 { // one fragmented file must not evict all others
		m.ranges.Clear()
		m.inline = 0
	}
	for _, r := range ranges {
		if r.Off < r.End {
			apply(r)
		}
	}
	c.cost += m.cost()
	c.evict(m)
}

// Bytes returns the memory in use.
func (c *Cache) Bytes() int { return c.cost }

// SetLimit changes the limit.
func (c *Cache) SetLimit(limit int) {
	c.limit = limit
	if newest := c.lru.Front(); newest != nil {
		c.evict(newest.Value.(*Map))
	}
}

// evict drops maps that are older than m while the cache exceeds its limit.
func (c *Cache) evict(m *Map) {
	for c.cost > c.limit {
		oldest := c.lru.Back().Value.(*Map)
		if oldest == m {
			return
		}
		c.Drop(oldest.ino)
	}
}

// Release says that a map will probably not be used again. It is dropped, unless the cache is mostly empty.
func (c *Cache) Release(m *Map) {
	if c.cost > c.limit/4 {
		c.Drop(m.ino)
	}
}

// Drop forgets the map of a file.
func (c *Cache) Drop(ino meta.Ino) {
	if m, ok := c.table.Delete(ino); ok {
		c.cost -= m.cost()
		c.lru.Remove(m.elem)
	}
}

// Files returns the files that have a map, in order.
func (c *Cache) Files() []meta.Ino { return c.table.Keys() }

// Check verifies the cache's accounting.
func (c *Cache) Check() error {
	cost := 0
	for _, m := range c.table.Values() {
		cost += m.cost()
	}
	if cost != c.cost || c.lru.Len() != c.table.Len() {
		return errors.New("the accounting of cached extent maps is wrong")
	}
	return nil
}
