// Package blockbuf is the memory of buffered writes. The writes of a stream lie next to each
// other, so a block that consists of them is sent without another copy.
package blockbuf

import (
	"bytes"
	"slices"
	"sync"
	"unsafe"

	"agentdrive/chunkserver/chunk"
)

// Size is the length and alignment of a block in a file, and the length of a buffer.
const Size = chunk.MaxBlock

const (
	// minTracked is the shortest write that starts the tracking of a block.
	minTracked = 4 << 10
	// minPacked is the shortest write that goes into a buffer without being part of a stream.
	minPacked = 64 << 10
	// maxRanges bounds the disorder of a stream.
	maxRanges = 32
)

// Memory is that of one buffer.
type Memory interface {
	Bytes() *[Size]byte
	// Prepare announces a write to the first n bytes.
	Prepare(n int)
	Free()
}

type heapMemory [Size]byte

var heap = sync.Pool{New: func() any { return new(heapMemory) }}

func (m *heapMemory) Bytes() *[Size]byte { return (*[Size]byte)(m) }
func (m *heapMemory) Prepare(int)        {}
func (m *heapMemory) Free()              { heap.Put(m) }

// Pool places writes in buffers. It keeps no buffer alive by itself. A Pool and its
// buffers are not safe for concurrent use.
type Pool struct {
	// Limit is the most buffers in use. Further writes get memory of their own, so that
	// buffers that are nearly empty cannot add up.
	Limit int
	// Reserve returns the memory for a buffer, or nil to use the heap.
	Reserve func() Memory
	// OnFree, unless nil, gets the used part of a buffer before it is freed. Tests overwrite it.
	OnFree func([]byte)

	buffers []*Buffer // in use
	packed  *Buffer   // takes the writes that belong to no stream
	blocks  [32]block // those that were written last
	next    int       // the block to replace
}

// Buffer holds writes. Each byte is written once, and is valid until the last Release.
type Buffer struct {
	Memory Memory
	pool   *Pool
	start  uintptr
	end    int // of the written bytes
	refs   int
}

// block is a block of a file. If it has a buffer, its writes are there at their own offsets.
type block struct {
	file, index uint64
	buf         *Buffer
	written     [][2]int // disjoint ranges
	bytes       int
	continued   bool // the next block has got a buffer
}

// Copy returns a copy of data, which is written at off of a file, within one block. If the copy is in
// a buffer (see Find), the caller must release that. It must not append to the copy, whose capacity
// may hold other writes.
func (p *Pool) Copy(file, off uint64, data []byte) []byte {
	at := int(off % Size)
	buf := p.streamBuffer(file, off/Size, at, at+len(data))
	if !buf.inUse() && len(data) >= minPacked {
		if !p.packed.inUse() || p.packed.end+len(data) > Size {
			p.packed = p.newBuffer()
		}
		if buf = p.packed; buf != nil {
			at = buf.end
		}
	}
	if !buf.inUse() {
		return bytes.Clone(data)
	}
	buf.Hold()
	buf.end = max(buf.end, at+len(data))
	buf.Memory.Prepare(buf.end)
	return append(buf.Memory.Bytes()[at:at], data...)
}

// streamBuffer notes a write to [lo, hi) of a block, and returns the block's buffer or nil.
func (p *Pool) streamBuffer(file, index uint64, lo, hi int) *Buffer {
	b := p.findBlock(file, index)
	if b != nil && !b.add(lo, hi) {
		*b, b = block{}, nil // earlier writes may still be in use
	}
	if b != nil {
		return b.buf
	}
	// A buffer is worth its memory only if it is going to be filled.
	var buf *Buffer
	if before := p.findBlock(file, index-1); before != nil && before.bytes >= Size/2 && !before.continued {
		buf, before.continued = p.newBuffer(), true
	} else if hi-lo < minTracked {
		return nil
	}
	b, p.next = &p.blocks[p.next], (p.next+1)%len(p.blocks)
	*b = block{file: file, index: index, buf: buf, written: b.written[:0]}
	b.add(lo, hi)
	return buf
}

// add notes a write, unless it overlaps another or the writes are scattered.
func (b *block) add(lo, hi int) bool {
	if len(b.written) == maxRanges || slices.ContainsFunc(b.written, func(r [2]int) bool { return lo < r[1] && r[0] < hi }) {
		return false
	}
	if i := slices.IndexFunc(b.written, func(r [2]int) bool { return r[1] == lo }); i >= 0 {
		b.written[i][1] = hi
	} else {
		b.written = append(b.written, [2]int{lo, hi})
	}
	b.bytes += hi - lo
	return true
}

func (p *Pool) findBlock(file, index uint64) *block {
	for i := range p.blocks {
		if b := &p.blocks[i]; b.file == file && b.index == index && b.bytes > 0 {
			return b
		}
	}
	return nil
}

// EndsBlock reports whether a write of n bytes reaches the end of a block of a stream.
func (p *Pool) EndsBlock(file, off uint64, n int) bool {
	if int(off%Size)+n < Size {
		return false
	}
	b := p.findBlock(file, off/Size)
	return b != nil && b.buf != nil
}

func (p *Pool) newBuffer() *Buffer {
	if len(p.buffers) >= p.Limit {
		return nil
	}
	m := p.Reserve()
	if m == nil {
		m = heap.Get().(*heapMemory)
	}
	b := &Buffer{Memory: m, pool: p, start: address(m.Bytes()[:])}
	p.buffers = append(p.buffers, b)
	return b
}

func address(data []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(data))) }

// Find returns the buffer that contains data and the offset in it, or nil.
func (p *Pool) Find(data []byte) (*Buffer, int) {
	for _, b := range slices.Backward(p.buffers) {
		if at := address(data) - b.start; at < Size {
			return b, int(at)
		}
	}
	return nil, 0
}

// InUse returns the number of buffers.
func (p *Pool) InUse() int { return len(p.buffers) }

func (b *Buffer) inUse() bool { return b != nil && b.Memory != nil }

// Hold adds a reference. It ignores a nil Buffer.
func (b *Buffer) Hold() {
	if b != nil {
		b.refs++
	}
}

// Release drops a reference, and frees the memory with the last. It ignores a nil Buffer.
func (b *Buffer) Release() {
	if b == nil {
		return
	}
	if b.refs--; b.refs > 0 {
		return
	}
	b.pool.buffers = slices.DeleteFunc(b.pool.buffers, func(x *Buffer) bool { return x == b })
	if b.pool.OnFree != nil {
		b.pool.OnFree(b.Memory.Bytes()[:b.end])
	}
	b.Memory.Free()
	b.Memory = nil
}
