package planner

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

const (
	// requestBytes is how much data could be transferred in the time that one more request takes.
	requestBytes = 64 << 10
	// maxCachedBlocks is the number of bytes at which a blockCache is emptied.
	maxCachedBlocks = 32 << 20
)

// blockCache saves a request for each small file, because a mount packs hundreds of them into one block.
// It reads a whole block when the reads of its parts have cost as much as that would.
type blockCache struct {
	reader BlockReader
	spent  map[chunk.BlockID]int // on parts, in bytes
	whole  map[chunk.BlockID][]byte
	size   int
}

func newBlockCache(reader BlockReader) *blockCache {
	return &blockCache{reader: reader, spent: map[chunk.BlockID]int{}, whole: map[chunk.BlockID][]byte{}}
}

// ReadBlock implements BlockReader.
func (c *blockCache) ReadBlock(b meta.BlockRef, off uint32, dst []byte) error {
	if c.spent[b.ID] >= int(b.Len) {
		c.fetch(b)
	}
	if data := c.whole[b.ID]; int(off)+len(dst) <= len(data) {
		copy(dst, data[off:])
		return nil
	}
	if len(dst) < requestBytes {
		c.spent[b.ID] += requestBytes
	}
	return c.reader.ReadBlock(b, off, dst)
}

// fetch ignores an error, because the part that is needed may still be readable.
func (c *blockCache) fetch(b meta.BlockRef) {
	delete(c.spent, b.ID)
	data := make([]byte, b.Len)
	if c.reader.ReadBlock(b, 0, data) != nil {
		return
	}
	if c.size += len(data); c.size > maxCachedBlocks {
		c.whole, c.size = map[chunk.BlockID][]byte{}, len(data)
	}
	c.whole[b.ID] = data
}
