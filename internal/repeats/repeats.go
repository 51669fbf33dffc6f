// Package repeats tells whether something was seen recently. A cache that admits only
// repeated reads spends nothing on data that is read once.
package repeats

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
)

// Filter remembers about a quarter of a million keys in 1 MiB, which it allocates at the first call. It forgets
// keys at random, and takes one in two billion for another. The zero value is ready, and safe for concurrent use.
type Filter struct {
	once  sync.Once
	marks *[1 << 18]atomic.Uint32
}

var seed = maphash.MakeSeed()

// Seen notes a range of an object, and reports whether the filter had it already.
func (f *Filter) Seen(id [16]byte, off uint32, length int) bool {
	f.once.Do(func() { f.marks = new([1 << 18]atomic.Uint32) })
	hash := maphash.Comparable(seed, struct {
		id          [16]byte
		off, length uint32
	}{id, off, uint32(length)})
	mark := uint32(hash>>32) | 1
	return f.marks[hash%uint64(len(f.marks))].Swap(mark) == mark
}
