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
