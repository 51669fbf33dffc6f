// Package recordcache keeps records that are read for every request in memory.
package recordcache

import (
	"bytes"
	"context"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
)

const (
	// ttl bounds how long a write that bypassed the cache goes unnoticed, such as a
	// late one of the previous leader.
	ttl        = 10 * time.Second
	maxEntries = 4096
)

// Cache is a write-through cache for records that nobody else writes. Get sees every
// write that has returned, but may lag behind Watch.
type Cache struct {
	kernel.Records

	mu      sync.Mutex
	entries map[string]*entry
}

// entry belongs to the latest call for its key, and is expired while that is in flight.
type entry struct {
	record  kernel.Record
	expires time.Time
}

// New returns an empty cache of records.
func New(records kernel.Records) *Cache {
	return &Cache{Records: records, entries: map[string]*entry{}}
}

// Get implements kernel.Records.
func (c *Cache) Get(ctx context.Context, key string) (kernel.Record, error) {
	if record, ok := c.lookup(key); ok {
		return record, nil
	}
	e := c.begin(key)
	record, err := c.Records.Get(ctx, key)
	if err == nil {
		c.fill(key, e, record)
	}
	return record, err
}

// Put implements kernel.Records.
func (c *Cache) Put(ctx context.Context, key string, value []byte, expect uint64) (uint64, error) {
	e := c.begin(key)
	revision, err := c.Records.Put(ctx, key, value, expect)
	if err != nil || !c.fill(key, e, kernel.Record{Key: key, Value: bytes.Clone(value), Revision: revision}) {
		c.forget(key) // a concurrent Get may have read the previous value
	}
	return revision, err
}

// Delete implements kernel.Records.
func (c *Cache) Delete(ctx context.Context, key string, expect uint64) error {
	c.forget(key)
	defer c.forget(key)
	return c.Records.Delete(ctx, key, expect)
}

func (c *Cache) lookup(key string) (kernel.Record, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[key]; e != nil && time.Now().Before(e.expires) {
		return e.record, true
	}
	return kernel.Record{}, false
}

func (c *Cache) begin(key string) *entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.entries) >= maxEntries {
		clear(c.entries)
	}
	c.entries[key] = new(entry)
	return c.entries[key]
}

// fill stores record unless another call for its key has begun since e.
func (c *Cache) fill(key string, e *entry, record kernel.Record) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	e.record, e.expires = record, time.Now().Add(ttl)
	return c.entries[key] == e
}

func (c *Cache) forget(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.entries, key)
}
