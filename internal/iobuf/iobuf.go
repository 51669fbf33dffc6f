// Package iobuf lends buffers for block data. New memory costs page faults, which take
// longer than copying the data does. Buffers start at a page, as direct I/O needs.
package iobuf

import (
	"math/bits"
	"sync"
	"unsafe"
)

const (
	pageBits = 12
	hugePage = 2 << 20
)

// pools has the free buffers below hugePage, by the logarithm of their size. The garbage collector empties an unused pool.
var pools [bits.UintSize]sync.Pool

// Buffer is lent memory. Keep the Buffer reachable while Bytes is in use. A buffer that is never freed is only garbage.
type Buffer struct {
	Bytes []byte // may hold the data of an earlier user, so send only what you have written
	whole []byte
}

func classOf(n int) int { return max(bits.Len(uint(max(n, 1)-1)), pageBits) }

// Get returns a buffer of n bytes.
func Get(n int) *Buffer {
	class := classOf(n)
	var b *Buffer
	if 1<<class >= hugePage {
		b = hugePools[class].get(1 << class)
	} else if b, _ = pools[class].Get().(*Buffer); b == nil {
		b = &Buffer{whole: make([]byte, 1<<class)} // Go aligns these sizes to a page
	}
	b.Bytes = b.whole[:n:n]
	return b
}

// Size returns the memory that the buffer takes.
func (b *Buffer) Size() int { return len(b.whole) }

// Free gives the buffer back. It does nothing for nil.
func (b *Buffer) Free() {
	if b == nil {
		return
	}
	if b.Bytes == nil {
		panic("iobuf: a buffer was freed twice") // two users would get the same memory
	}
	b.Bytes = nil
	if class := classOf(len(b.whole)); 1<<class >= hugePage {
		hugePools[class].put(b)
	} else {
		pools[class].Put(b)
	}
}

// StartsAt reports whether the address of p is a multiple of align.
func StartsAt(p []byte, align int) bool { return address(p)%uintptr(align) == 0 }

func address(p []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(p))) }
