// Package blockbuf copies written data so that the writes of a stream lie next to
// each other in memory. A block that consists of them needs no second copy.
package blockbuf

import (
	"bytes"
	"slices"
	"sync"
	"weak"

	"agentdrive/chunkserver/chunk"
)

// Size is the length and alignment of a block in a file.
const Size = chunk.MaxBlock

// minWrite is the shortest write that starts the tracking of a block.
const minWrite = 128 << 10

// Copier tracks the few blocks that were written last. It keeps no buffer alive by
// itself. The zero value is ready, and safe for concurrent use.
type Copier struct {
	mu     sync.Mutex // guards the fields below; leaf
	blocks [8]block
	next   int // to be replaced
}

type block struct {
	file, index uint64
	buf         weak.Pointer[[Size]byte]
	written     [][2]int // disjoint ranges
	bytes       int
}

// Copy returns a copy of p, which is written at off of a file. The caller must not
// append to it: its capacity may hold other writes.
func (c *Copier) Copy(file, off uint64, p []byte) []byte {
	if dst := c.reserve(file, off, len(p)); dst != nil {
		copy(dst, p)
		return dst
	}
	return bytes.Clone(p)
}

func (c *Copier) reserve(file, off uint64, n int) []byte {
	lo, index := int(off%Size), off/Size
	if lo+n > Size {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.find(file, index)
	var buf *[Size]byte
	if b == nil && n >= minWrite {
		// A buffer is worth its memory only if it is going to be filled.
		if before := c.find(file, index-1); before != nil && before.bytes >= Size/2 {
			buf = new([Size]byte)
		}
		b, c.next = &c.blocks[c.next], (c.next+1)%len(c.blocks)
		*b = block{file: file, index: index, buf: weak.Make(buf)}
	}
	if b == nil {
		return nil
	}
	const maxRanges = Size / minWrite * 2
	if len(b.written) == maxRanges || slices.ContainsFunc(b.written, func(r [2]int) bool { return lo < r[1] && r[0] < lo+n }) {
		*b = block{} // earlier writes may still be in use
		return nil
	}
	b.written, b.bytes = append(b.written, [2]int{lo, lo + n}), b.bytes+n
	if buf == nil {
		buf = b.buf.Value()
	}
	if buf == nil {
		return nil
	}
	return buf[lo : lo+n]
}

func (c *Copier) find(file, index uint64) *block {
	for i := range c.blocks {
		if b := &c.blocks[i]; b.bytes > 0 && b.file == file && b.index == index {
			return b
		}
	}
	return nil
}
