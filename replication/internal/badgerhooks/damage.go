package badgerhooks

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/table"
	"github.com/dgraph-io/badger/v4/y"
	"github.com/klauspost/compress/s2"
)

// badBlocks counts the blocks of tables that this process has failed to read.
//
// Badger verifies each block that it reads, but its iterators drop the error: a read goes on
// as if the block were empty, and so does a compaction. It does format the error first. So the
// two errors that a damaged block causes are replaced by ones that count their uses.
var badBlocks atomic.Uint64

type countedError struct{ error }

func (e countedError) Error() string {
	badBlocks.Add(1)
	return e.error.Error()
}

func (e countedError) Unwrap() error { return e.error }

// BadBlocks returns a number that grows whenever any database of this process meets a damaged block.
func BadBlocks() uint64 { return badBlocks.Load() }

// CountBadBlocks must precede any use of Badger.
var CountBadBlocks = sync.OnceFunc(func() {
	y.ErrChecksumMismatch = countedError{y.ErrChecksumMismatch}
	s2.ErrCorrupt = countedError{s2.ErrCorrupt}
})

// IsIntact verifies the content of a table's file, including its index.
func IsIntact(data []byte, compression options.CompressionType) (intact bool) {
	defer func() { _ = recover() }() // Badger panics on a bad index, and while describing a bad block
	t, err := table.OpenInMemoryTable(data, 1, &table.Options{Compression: compression, BlockSize: 4 << 10, ChkMode: options.OnBlockRead})
	if err != nil {
		return false
	}
	// Unlike Table.VerifyChecksum, an iterator holds one block at a time.
	it := t.NewIterator(table.NOCACHE)
	defer it.Close()
	var keys uint32
	for it.Rewind(); it.Valid(); it.Next() {
		keys++
	}
	return keys == t.KeyCount()
}

// RemovedTables returns, for the ids of all tables, a number that changes with each compaction.
// Badger numbers tables from 1, and only a compaction removes any.
func RemovedTables(ids []uint64) uint64 { return slices.Max(append(ids, 0)) - uint64(len(ids)) }
