// Package chunk is the vocabulary of the block store: what everybody who
// speaks to a chunk server shares with it.
//
// A block is a sequence of at most MaxBlock bytes under a random 128-bit id.
// It is written once, never modified, and either absent or whole. Every
// 64 KiB of it carry a CRC32C (Castagnoli) made by the writer, stored beside
// the data and verified by the server on receipt and by the reader on
// arrival.
//
// This package is not a supported API.
package chunk

import (
	"context"
	"encoding/hex"
	"hash/crc32"

	"agentdrive/internal/wire"
)

// Sizes in bytes.
const (
	MaxBlock   = 4 << 20  // the longest block
	SumStride  = 64 << 10 // one checksum covers this much
	MaxPerCall = 1024     // ids in one Has, Delete or List call
)

// BlockID names a block; random, never reused.
type BlockID [16]byte

// String renders the id in hex.
func (id BlockID) String() string { return hex.EncodeToString(id[:]) }

// Wire codes the id as 16 bytes.
func (id *BlockID) Wire(c *wire.Coder) { c.Fixed(id[:]) }

// ServerID names a chunk server (or metadata server) for ever; given by the
// operator with --id, from 1.
type ServerID uint32

// Owner says which writer brought a block. Until a metadata group publishes
// the block it belongs to that session; afterwards the group's block table
// decides over its life.
type Owner struct {
	Group   uint32 // Raft group of the drive
	Drive   uint64
	Session uint64
	Epoch   uint64 // epoch of the session
}

// Wire codes the fields in order.
func (o *Owner) Wire(c *wire.Coder) {
	c.U32(&o.Group)
	c.U64(&o.Drive)
	c.U64(&o.Session)
	c.U64(&o.Epoch)
}

// Sums computes the CRC32C of each SumStride of data; empty data has none.
func Sums(data []byte) []uint32 {
	sums := make([]uint32, 0, (len(data)+SumStride-1)/SumStride)
	for len(data) > 0 {
		n := min(len(data), SumStride)
		sums = append(sums, crc32.Checksum(data[:n], castagnoli))
		data = data[n:]
	}
	return sums
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Block is a block on its way: content, checksums, owner.
type Block struct {
	ID    BlockID
	Owner Owner
	Sums  []uint32 // of Data, see Sums
	Data  []byte
	// Reserve lets a full store take the block into a small part of the space that it
	// keeps for deleting. It is not stored.
	Reserve bool
}

// Info describes a stored block.
type Info struct {
	ID    BlockID
	Owner Owner
	Len   uint32 // bytes
}

// Status describes a store.
type Status struct {
	Blocks   uint64 // live blocks
	Live     uint64 // bytes of live blocks, after compression
	Used     uint64 // bytes of segments on disk
	Free     uint64 // bytes that new blocks may take, reserve deducted
	ReadOnly bool   // out of space or of working disks: puts are refused
	// Saved is how many bytes more the live blocks would take without compression. A remote store reports it by a call of its own.
	Saved uint64
}

// NearlyFull reports whether less than a tenth of the store's space is free.
func (s Status) NearlyFull() bool { return s.Free < (s.Used+s.Free)/10 }

// Store keeps blocks. The disk engine, the remote client and an in-memory
// store implement it and pass one conformance suite. Safe for concurrent use.
//
// Error kinds: errs.NotExist (block unknown), errs.Exist (id already stored
// with other content), errs.Corrupt (checksum mismatch, on Put: the request's;
// on Get: the disk's), errs.Invalid (too long, empty, bad range), errs.NoSpace,
// errs.Refused (grant), errs.Unavailable (server away), errs.IO.
type Store interface {
	// Put returns nil once the block is on stable storage. Putting the same
	// block again is a success; a stored copy that turns out damaged is
	// replaced. It keeps no reference to b.Data afterwards.
	Put(ctx context.Context, g Grant, b Block) error
	// Read fills dst with the bytes at off, checked against the checksums of all
	// strides touched. After an error dst may hold anything. It returns soon
	// when ctx ends, and does not write to dst afterwards.
	Read(ctx context.Context, g Grant, id BlockID, off uint32, dst []byte) error
	// Has tells for each id whether the block is stored whole.
	Has(ctx context.Context, g Grant, ids []BlockID) ([]bool, error)
	// Delete removes blocks durably; unknown ids are no error.
	Delete(ctx context.Context, g Grant, ids []BlockID) error
	// List returns up to limit blocks with ids after the given one, ascending;
	// owner nil lists all, else only that owner's. A short answer is the end.
	List(ctx context.Context, g Grant, owner *Owner, after BlockID, limit int) ([]Info, error)
	// Status describes the store.
	Status(ctx context.Context) (Status, error)
}

// Get reads into new memory, as Store.Read does.
func Get(ctx context.Context, s Store, g Grant, id BlockID, off, length uint32) ([]byte, error) {
	if err := CheckRange("chunk.get", id, off, length, MaxBlock); err != nil {
		return nil, err
	}
	dst := make([]byte, length)
	if err := s.Read(ctx, g, id, off, dst); err != nil {
		return nil, err
	}
	return dst, nil
}
