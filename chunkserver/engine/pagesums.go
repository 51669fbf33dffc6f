package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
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
	cfg *Config
	seg *segment
	it  item
}

func (g *segment) sumsPath(dir string) string { return path.Join(dir, fmt.Sprintf("sums-%08d", g.num)) }

// start is the position of the block's data in its segment.
func (p pageSums) start() int64 { return int64(p.it.at.off)*sector + sector }

// offsetOf returns where the checksum of the page at off is. Whole pages of two blocks never share a place.
func (p pageSums) offsetOf(off uint32) int64 { return (p.start() + int64(off)) / page * sumBytes }

func (p pageSums) sum(off uint32, data []byte) uint32 {
	seed := uint32(p.seg.nonce) ^ uint32((p.start()+int64(off))/sector)
	return crc32.Update(seed, castagnoli, data[:page])
}

// worthKeeping reports whether the block is large enough to gain from page checksums.
func (p pageSums) worthKeeping() bool { return p.it.length >= chunk.SumStride && !p.cfg.shortLived }

// store notes the whole pages of verified data, which starts at the page boundary off. A failure only slows reads down.
func (p pageSums) store(off uint32, data []byte) {
	if !p.worthKeeping() {
		return
	}
	sums := make([]byte, 0, len(data)/page*sumBytes)
	for at := 0; at+page <= len(data); at += page {
		sums = binary.BigEndian.AppendUint32(sums, p.sum(off+uint32(at), data[at:]))
	}
	f, err := p.cfg.FS.OpenFile(p.seg.sumsPath(p.cfg.Dir), os.O_RDWR|os.O_CREATE, 0o644)
	if err == nil {
		_, err = f.WriteAt(sums, p.offsetOf(off))
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		p.cfg.Log.Debug("cannot store page checksums", "segment", p.seg.name, "err", err)
	}
}

// read fills data with the whole pages at off, and reports whether they match their checksums.
func (p pageSums) read(off uint32, data []byte) bool {
	if !p.worthKeeping() || off+uint32(len(data)) > p.it.length {
		return false
	}
	f, err := p.cfg.FS.OpenFile(p.seg.sumsPath(p.cfg.Dir), os.O_RDONLY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	sums := make([]byte, len(data)/page*sumBytes)
	if readFull(f, sums, p.offsetOf(off)) != nil || readFull(p.seg.file, data, p.start()+int64(off)) != nil {
		return false
	}
	for at := 0; at < len(data); at += page {
		if p.sum(off+uint32(at), data[at:]) != binary.BigEndian.Uint32(sums[at/page*sumBytes:]) {
			return false
		}
	}
	return true
}

// remove deletes the files of a segment that holds nothing.
func (g *segment) remove(cfg *Config) error {
	if err := cfg.FS.Remove(g.sumsPath(cfg.Dir)); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	return cfg.FS.Remove(g.path(cfg.Dir))
}
