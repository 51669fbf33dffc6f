package engine

import (
	"hash/maphash"
	"sync"
	"sync/atomic"

	"agentdrive/chunkserver/chunk"
)

// recentReads remembers about a quarter of a million ranges in 1 MiB, which it allocates at the first call. It forgets
// ranges at random, and takes one in two billion for another. The zero value is ready, and safe for concurrent use.
type recentReads struct {
	once  sync.Once
	marks *[1 << 18]atomic.Uint32
}

var rangeSeed = maphash.MakeSeed()

// repeats notes a range of a block, and reports whether the same range was read recently.
func (f *recentReads) repeats(id chunk.BlockID, off uint32, length int) bool {
	f.once.Do(func() { f.marks = new([1 << 18]atomic.Uint32) })
	hash := maphash.Comparable(rangeSeed, struct {
		id          chunk.BlockID
		off, length uint32
	}{id, off, uint32(length)})
	mark := uint32(hash>>32) | 1
	return f.marks[hash%uint64(len(f.marks))].Swap(mark) == mark
}
