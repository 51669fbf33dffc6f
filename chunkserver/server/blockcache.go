package server

import (
	"sync"

	"agentdrive/chunkserver/chunk"
)

const blockCacheSize = 1 << 16

// blockCache remembers a value for each block, and forgets them all when it is full.
// The zero value is empty. Safe for concurrent use.
type blockCache[V comparable] struct {
	mu     sync.Mutex // leaf
	values map[chunk.BlockID]V
}

func (c *blockCache[V]) get(id chunk.BlockID) V {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.values[id]
}

func (c *blockCache[V]) add(id chunk.BlockID, v V) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.values == nil || len(c.values) == blockCacheSize {
		c.values = map[chunk.BlockID]V{}
	}
	c.values[id] = v
}

func (c *blockCache[V]) remove(id chunk.BlockID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.values, id)
}

// blockFlights lets one caller at a time do the work for a block. The zero value is ready.
type blockFlights struct {
	running sync.Map // from a block to a channel that is closed after its work
}

// leads calls work and returns true, or waits for another caller's work.
func (f *blockFlights) leads(id chunk.BlockID, work func()) bool {
	done := make(chan struct{})
	if other, running := f.running.LoadOrStore(id, done); running {
		<-other.(chan struct{})
		return false
	}
	defer close(done)
	defer f.running.Delete(id)
	work()
	return true
}
