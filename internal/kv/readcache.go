package kv

import (
	"bytes"

	"github.com/tidwall/btree"
)

// Bounds of a readCache.
const (
	maxKnown      = 4096 // values, and gaps
	maxKnownBytes = 1024 // of one value
	maxKnownScan  = 4    // pairs at the start of one scan
)

// readCache remembers what an unchanging view has answered. The operations of a transaction
// read the same few small records again and again, and its commit reads every key that it writes.
type readCache struct {
	values map[string]read
	gaps   btree.Map[string, string] // ranges without keys: the start of each, by its end
}

// read is the answer to a Get.
type read struct {
	val []byte
	ok  bool
}

func (c *readCache) find(key []byte) (r read, known bool) {
	if r, known = c.values[string(key)]; known || c.gaps.Len() == 0 {
		return r, known
	}
	c.gaps.Ascend(string(key), func(end, start string) bool {
		known = start <= string(key) && string(key) < end
		return false
	})
	return read{}, known
}

func (c *readCache) admits(val []byte) bool {
	return len(c.values) < maxKnown && len(val) <= maxKnownBytes
}

func (c *readCache) add(key []byte, r read) {
	if c.values == nil {
		c.values = map[string]read{}
	}
	c.values[string(key)] = r
}

// scan is v.Scan. It remembers the first pairs, and that there are none between them.
func (c *readCache) scan(v View, lo, hi []byte, fn func(key, val []byte) bool) error {
	start, pairs := string(lo), 0
	return v.Scan(lo, hi, func(key, val []byte) bool {
		if pairs++; pairs <= maxKnownScan && c.gaps.Len() < maxKnown {
			next := string(key) + "\x00"
			if end := next[:len(key)]; start < end {
				if earlier, ok := c.gaps.Set(end, start); ok && earlier < start {
					c.gaps.Set(end, earlier)
				}
			}
			start = next
			if c.admits(val) {
				c.add(key, read{bytes.Clone(val), true})
			}
		}
		return fn(key, val)
	})
}
