// Package iobuf lends buffers for block data. New memory costs page faults, which take
// longer than copying the data does. Buffers start at a page, as direct I/O needs.
package iobuf

import (
	"math/bits"
	"sync"
	"unsafe"

	"agentdrive/internal/sys"
)

const (
	pageBits = 12
	hugePage = 2 << 20
)

// pools has the free buffers by the logarithm of their size. The garbage collector empties an unused pool.
var pools [bits.UintSize]sync.Pool

// Buffer is lent memory. A buffer that is never freed is only garbage.
type Buffer struct {
	Bytes []byte // may hold the data of an earlier user, so send only what you have written
	whole []byte
}

func classOf(n int) int { return max(bits.Len(uint(max(n, 1)-1)), pageBits) }

// Get returns a buffer of n bytes.
func Get(n int) *Buffer {
	class := classOf(n)
	b, _ := pools[class].Get().(*Buffer)
	if b == nil {
		b = &Buffer{whole: allocate(1 << class)}
	}
	b.Bytes = b.whole[:n:n]
	return b
}

// Free gives the buffer back. It does nothing for nil.
func (b *Buffer) Free() {
	if b != nil {
		b.Bytes = nil
		pools[classOf(len(b.whole))].Put(b)
	}
}

func allocate(size int) []byte {
	if size < hugePage {
		return make([]byte, size) // Go aligns these sizes to a page
	}
	memory := make([]byte, size+hugePage)
	memory = memory[-address(memory)%hugePage:][:size]
	sys.AdviseHugePages(memory)
	return memory
}

// StartsAt reports whether the address of p is a multiple of align.
func StartsAt(p []byte, align int) bool { return address(p)%uintptr(align) == 0 }

func address(p []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(p))) }
