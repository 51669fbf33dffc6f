package store

import (
	"bytes"

	badger "github.com/dgraph-io/badger/v4"
)

// iteratorCache keeps the last iterator of a view. Opening one costs more than a short scan,
// and a write of many extents scans around each. A nil cache keeps nothing.
type iteratorCache struct {
	idle   *badger.Iterator
	prefix []byte
}

func (c *iteratorCache) open(txn *badger.Txn, prefix []byte) (it *badger.Iterator) {
	if c != nil && c.idle != nil && bytes.Equal(c.prefix, prefix) {
		it, c.idle = c.idle, nil
		return it
	}
	o := badger.DefaultIteratorOptions
	o.PrefetchValues = false // values are in the LSM: prefetching is a goroutine per key for nothing
	o.AllVersions = true     // the newest first, deletions among them
	o.Prefix = prefix
	return txn.NewIterator(o)
}

// keep takes an iterator back.
func (c *iteratorCache) keep(it *badger.Iterator, prefix []byte) {
	if c == nil {
		it.Close()
		return
	}
	c.clear()
	c.idle, c.prefix = it, prefix
}

func (c *iteratorCache) clear() {
	if c != nil && c.idle != nil {
		c.idle.Close()
		c.idle = nil
	}
}
