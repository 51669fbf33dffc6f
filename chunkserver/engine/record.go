package engine

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

const (
	sector = 512  // a power cut leaves it old or new; records start at its multiples
	page   = 4096 // batches start at its multiples: no write touches a synced page

	formatVersion = 1
	// compressedVersion is that of a compressed record, and of a footer that lists one.
	compressedVersion = 2
	recordMagic       = 0x41444252 // "ADBR"

	kindBlock     = 1
	kindTombstone = 2

	// Offsets in a record header. The checksum stands where every version
	// keeps it, so that a newer record is told from a damaged one.
	recSums     = 80
	recFrames   = 336
	recFrameSum = 464
	recCRC      = sector - 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func crc(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

func alignUp(n, to int64) int64 { return (n + to - 1) / to * to }

// record is a record header. All integers are big endian:
//
//	 0 magic u32    4 version u8   5 kind u8    6 zero u16
//	 8 nonce u64   16 offset u64  24 batch u64
//	32 id 16 bytes (zero in a tombstone)
//	48 owner: group u32, drive u64, session u64, epoch u64
//	76 length u32  80 checksums, 64 x u32, unused ones zero
//	336 zero      508 CRC32C of bytes 0 to 508
//
// Version 2 is a compressed block. Its length and checksums are those of the plain bytes, and it adds:
//
//	336 sizes of the frames, 64 x u16, unused ones zero   464 CRC32C of the frames
type record struct {
	kind   uint8
	nonce  uint64 // of the segment's generation
	offset int64  // of this header in its segment
	batch  int64  // offset at which the record's batch began
	id     chunk.BlockID
	owner  chunk.Owner
	length uint32 // bytes of plain data
	sums   []uint32
	frames frames
}

func (r *record) isCompressed() bool { return r.frames.sizes != nil }

// storedLength is the number of bytes that follow the header.
func (r *record) storedLength() uint32 {
	if r.isCompressed() {
		return r.frames.offset(len(r.frames.sizes), r.length)
	}
	return r.length
}

// size is the space of the record.
func (r *record) size() int64 { return recordSize(r.storedLength()) }

// entry returns the footer's line for a block record.
func (r *record) entry() entry {
	e := entry{kind: kindBlock, id: r.id, off: uint32(r.offset / sector), length: r.length, owner: r.owner}
	if r.isCompressed() {
		e.sectors = uint16(r.size()/sector - 1)
	}
	return e
}

// verify checks the record's data from lo on, and returns the CRCs of its whole pages if it is plain.
// Compressed data can only be checked as a whole.
func (r *record) verify(lo uint32, data []byte) (pages []uint32, err error) {
	if r.isCompressed() {
		if crc(data[:r.storedLength()]) != r.frames.sum {
			err = errs.E("", errs.Corrupt, "checksum of the frames wrong", nil)
		}
		return nil, err
	}
	first := int(lo / chunk.SumStride)
	pages, bad := verifyStrides(data, r.sums[first:][:chunk.Strides(uint32(len(data)))])
	if bad >= 0 {
		err = errs.E("", errs.Corrupt, fmt.Sprintf("data checksum %d wrong", first+bad), nil)
	}
	return pages, err
}

// size is the space of a record with that much data.
func recordSize(length uint32) int64 { return sector + alignUp(int64(length), sector) }

func (r *record) encode() []byte {
	b := make([]byte, sector)
	be := binary.BigEndian
	be.PutUint32(b[0:], recordMagic)
	b[4], b[5] = formatVersion, r.kind
	be.PutUint64(b[8:], r.nonce)
	be.PutUint64(b[16:], uint64(r.offset))
	be.PutUint64(b[24:], uint64(r.batch))
	copy(b[32:48], r.id[:])
	be.PutUint32(b[48:], r.owner.Group)
	be.PutUint64(b[52:], r.owner.Drive)
	be.PutUint64(b[60:], r.owner.Session)
	be.PutUint64(b[68:], r.owner.Epoch)
	be.PutUint32(b[76:], r.length)
	for i, s := range r.sums {
		be.PutUint32(b[recSums+4*i:], s)
	}
	if r.isCompressed() {
		b[4] = compressedVersion
		for i, size := range r.frames.sizes {
			be.PutUint16(b[recFrames+2*i:], size)
		}
		be.PutUint32(b[recFrameSum:], r.frames.sum)
	}
	be.PutUint32(b[recCRC:], crc(b[:recCRC]))
	return b
}

// hasRecordMagic is the cheap test before decodeRecord.
func hasRecordMagic(b []byte) bool {
	return len(b) >= sector && binary.BigEndian.Uint32(b) == recordMagic
}

// guessRecord reads two fields of a sector that may be a damaged header.
func guessRecord(b []byte) (id chunk.BlockID, nonce uint64) {
	if binary.BigEndian.Uint32(b) == trailerMagic {
		return id, 0
	}
	return chunk.BlockID(b[32:48]), binary.BigEndian.Uint64(b[8:])
}

// decodeRecord reads one sector. Kind errs.Corrupt, or errs.Version for an
// intact record of a newer format. What it accepts, encode reproduces.
func decodeRecord(b []byte) (record, error) {
	bad := func(format string, args ...any) (record, error) {
		return record{}, errs.E("record.decode", errs.Corrupt, fmt.Sprintf(format, args...), nil)
	}
	be := binary.BigEndian
	if !hasRecordMagic(b) {
		return bad("no record here")
	}
	if be.Uint32(b[recCRC:]) != crc(b[:recCRC]) {
		return bad("header fails its checksum")
	}
	if b[4] > compressedVersion {
		return record{}, errVersion("record.decode", b[4], compressedVersion)
	}
	r := record{
		kind:   b[5],
		nonce:  be.Uint64(b[8:]),
		offset: int64(be.Uint64(b[16:])),
		batch:  int64(be.Uint64(b[24:])),
		owner:  chunk.Owner{Group: be.Uint32(b[48:]), Drive: be.Uint64(b[52:]), Session: be.Uint64(b[60:]), Epoch: be.Uint64(b[68:])},
		length: be.Uint32(b[76:]),
	}
	copy(r.id[:], b[32:48])
	switch {
	case b[4] == 0 || b[6] != 0 || b[7] != 0:
		return bad("version %d, flags %x", b[4], b[6:8])
	case r.kind != kindBlock && r.kind != kindTombstone:
		return bad("kind %d", r.kind)
	case r.offset < dataStart || r.batch < dataStart || r.batch > r.offset || r.offset%sector != 0 || r.batch%page != 0:
		return bad("offset %d in a batch at %d", r.offset, r.batch)
	case r.length == 0 || r.length > chunk.MaxBlock:
		return bad("length %d", r.length)
	case r.kind == kindTombstone && (r.length%16 != 0 || r.length > 16*chunk.MaxPerCall || r.id != chunk.BlockID{} || r.owner != chunk.Owner{}):
		return bad("malformed tombstone")
	}
	n := chunk.Strides(r.length)
	r.sums = make([]uint32, n)
	for i := range r.sums {
		r.sums[i] = be.Uint32(b[recSums+4*i:])
	}
	unused := b[recFrames:recCRC]
	if b[4] == compressedVersion {
		r.frames = frames{make([]uint16, n), be.Uint32(b[recFrameSum:])}
		for i := range n {
			r.frames.sizes[i] = be.Uint16(b[recFrames+2*i:])
		}
		if r.kind != kindBlock || r.size() >= recordSize(r.length) || !allZero(b[recFrames+2*n:recFrameSum]) {
			return bad("malformed frames")
		}
		unused = b[recFrameSum+4 : recCRC]
	}
	if !allZero(b[recSums+4*n:recFrames]) || !allZero(unused) {
		return bad("bytes after the checksums are not zero")
	}
	return r, nil
}

func errVersion(op string, v, known uint8) error {
	return errs.E(op, errs.Version, fmt.Sprintf("written in format %d, this program knows up to %d", v, known), nil).
		WithHint("upgrade this program to the version that wrote the store")
}

// tombstoneData joins ids to the data of a tombstone record.
func tombstoneData(ids []chunk.BlockID) []byte {
	b := make([]byte, 0, 16*len(ids))
	for _, id := range ids {
		b = append(b, id[:]...)
	}
	return b
}

// tombstoneIDs splits the data of a tombstone record.
func tombstoneIDs(data []byte) []chunk.BlockID {
	ids := make([]chunk.BlockID, len(data)/16)
	for i := range ids {
		copy(ids[i][:], data[16*i:])
	}
	return ids
}
