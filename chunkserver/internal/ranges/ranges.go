// Package ranges lets a server give several reads to its store at once.
package ranges

import "agentdrive/chunkserver/chunk"

// Read is a range of a block.
type Read struct {
	ID  chunk.BlockID
	Off uint32
	Dst []byte

	Done bool   // Dst has the verified data
	Sum  uint32 // and this is its CRC32C
}

// Reader is an optional interface of a chunk.Store.
type Reader interface {
	// ReadRanges does those reads that need only one access to the disk. For the others, the caller
	// uses Store.Read, which also reports errors. The caller has checked the grants.
	ReadRanges([]*Read)
}
