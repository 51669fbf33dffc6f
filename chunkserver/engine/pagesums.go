package engine

import (
	"encoding/binary"

	"agentdrive/chunkserver/chunk"
)

// A record's checksums cover 64 KiB each and are in its header, so a read of one page needs two
// reads of the disk, one of them long. The file sums-N has a checksum for each whole page of
// the large blocks in segment N, made from data that the record's checksums have verified.
//
// That file is only a cache, and is never synced. A checksum includes the segment's nonce and
// the page's position, so whatever is missing, old or damaged does not match, and the read
// falls back to the record's checksums.

const sumBytes = 4

// pageSums reads and writes the page checksums of one block.
type pageSums struct {
	files *sideFileCache
	seg   *segment
	it    item
}

// start is the position of the block's data in its segment.
func (p pageSums) start() int64 { return int64(p.it.at.off)*sector + sector }

// offsetOf returns where the checksum of the page at off is. Whole pages of two blocks never share a place.
func (p pageSums) offsetOf(off uint32) int64 { return (p.start() + int64(off)) / page * sumBytes }

// stored returns what the file has for the page at off, whose plain CRC is sum.
func (p pageSums) stored(off, sum uint32) uint32 {
	return joinPage(uint32(p.seg.nonce)^uint32((p.start()+int64(off))/sector), sum)
}

// worthKeeping reports whether the block is plain, and large enough to gain from page checksums.
func (p pageSums) worthKeeping() bool {
	return p.it.sectors == 0 && p.it.length >= chunk.SumStride && !p.files.cfg.shortLived
}

// store notes the CRCs of verified pages, from the page at off on. A failure only slows reads down.
func (p pageSums) store(off uint32, pages []uint32) {
	if !p.worthKeeping() {
		return
	}
	f := p.files.acquire(p.seg)
	defer f.release()
	if f.sums == nil {
		return
	}
	sums := make([]byte, 0, len(pages)*sumBytes)
	for i, sum := range pages {
		sums = binary.BigEndian.AppendUint32(sums, p.stored(off+uint32(i*page), sum))
	}
	if _, err := f.sums.WriteAt(sums, p.offsetOf(off)); err != nil {
		p.files.cfg.Log.Debug("cannot store page checksums", "segment", p.seg.name, "err", err)
	}
}

// load returns what the file has for the pages from lo to hi, or nil.
func (p pageSums) load(lo, hi uint32) []byte {
	if !p.worthKeeping() || hi > p.it.length {
		return nil
	}
	f := p.files.acquire(p.seg)
	defer f.release()
	sums := make([]byte, (hi-lo)/page*sumBytes)
	if f.sums == nil || readFull(f.sums, sums, p.offsetOf(lo)) != nil || allZero(sums) {
		return nil
	}
	return sums
}

// verify checks the pages at off against the result of load, and returns the CRC of all of them together.
func (p pageSums) verify(off uint32, data, sums []byte) (whole uint32, ok bool) {
	for at := 0; at < len(data); at += page {
		sum := crc(data[at:][:page])
		if p.stored(off+uint32(at), sum) != binary.BigEndian.Uint32(sums[at/page*sumBytes:]) {
			return 0, false
		}
		whole = joinPage(whole, sum)
	}
	return whole, true
}
