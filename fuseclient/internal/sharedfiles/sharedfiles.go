// Package sharedfiles keeps the small files that the mounts of a process have in common.
//
// A file's inline data is here. Its other bytes are ranges of blocks, which are served only while the block cache
// has them. So no mount fetches anything with the rights of another mount.
package sharedfiles

import (
	"bytes"
	"container/list"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
)

// Memory accounting, in bytes.
const fileCost, partCost = 200, 56

// Peek is cache.Cache.Peek.
type Peek func(id chunk.BlockID, off uint32) []byte

// Cache implements core.SharedFiles, and evicts the least recently used files. Safe for concurrent use.
type Cache struct {
	limit int
	peek  Peek

	mu    sync.Mutex // guards the fields below; leaf
	files map[core.FileKey]*list.Element
	lru   list.List // of *file, newest first
	bytes int
}

// file is immutable.
type file struct {
	key   core.FileKey
	parts []part
	cost  int
}

// part is inline data, a range of a block, or else a hole.
type part struct {
	inline   []byte
	block    chunk.BlockID
	off, len uint32
}

// New returns a cache of about limit bytes.
func New(limit int, peek Peek) *Cache {
	return &Cache{limit: limit, peek: peek, files: map[core.FileKey]*list.Element{}}
}

// Put implements core.SharedFiles.
func (c *Cache) Put(key core.FileKey, pieces []core.Piece) {
	if _, ok := c.Get(key, 0, key.Size); ok {
		return
	}
	f := &file{key: key, parts: make([]part, len(pieces)), cost: fileCost}
	for i, p := range pieces {
		f.parts[i] = part{inline: bytes.Clone(p.Data), off: p.BlockOff, len: p.Len}
		if p.Block != nil {
			f.parts[i].block = p.Block.ID
		}
		f.cost += partCost + cap(f.parts[i].inline)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.files[key]; old != nil {
		c.removeLocked(old)
	}
	c.files[key] = c.lru.PushFront(f)
	c.bytes += f.cost
	for c.bytes > c.limit {
		c.removeLocked(c.lru.Back())
	}
}

func (c *Cache) removeLocked(e *list.Element) {
	f := c.lru.Remove(e).(*file)
	delete(c.files, f.key)
	c.bytes -= f.cost
}

func (c *Cache) find(key core.FileKey) *file {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.files[key]
	if e == nil {
		return nil
	}
	c.lru.MoveToFront(e)
	return e.Value.(*file)
}

// Get implements core.SharedFiles.
func (c *Cache) Get(key core.FileKey, lo, hi uint64) (pieces []core.Piece, ok bool) {
	f := c.find(key)
	if f == nil {
		return nil, false
	}
	var start uint64
	for _, p := range f.parts {
		end := start + uint64(p.len)
		for lo < min(end, hi) {
			piece := c.read(p, uint32(lo-start), uint32(min(end, hi)-lo))
			if piece.Len == 0 {
				return nil, false
			}
			pieces, lo = append(pieces, piece), lo+uint64(piece.Len)
		}
		start = end
	}
	return pieces, lo >= hi
}

// read returns up to n bytes at an offset of a part, or none if they are not in memory.
func (c *Cache) read(p part, off, n uint32) core.Piece {
	var data []byte
	switch {
	case p.inline != nil:
		data = p.inline[off:]
	case p.block != chunk.BlockID{}:
		data = c.peek(p.block, p.off+off)
	default:
		return core.Piece{Len: n}
	}
	n = min(n, uint32(len(data)))
	return core.Piece{Len: n, Data: data[:n:n]}
}
