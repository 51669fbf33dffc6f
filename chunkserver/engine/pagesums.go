package engine

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"path"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// A record's checksums cover 64 KiB each and are in its header, so a read of one page needs two
// reads of the disk, one of them long. The file sums-N has a checksum for each whole page of
// the large blocks in segment N, made from data that the record's checksums have verified.
//
// That file is only a cache, and is never synced. A checksum includes the segment's nonce and
// the page's position, so whatever is missing, old or damaged does not match, and the read
// falls back to the record's checksums.

const (
	sumBytes = 4
	// maxSumFiles are kept open, because opening one takes a tenth of a read.
	maxSumFiles = 256
)

// sumFiles opens the files of page checksums. Safe for concurrent use.
type sumFiles struct {
	cfg *Config

	mu   sync.Mutex // guards open; leaf
	open map[uint32]disk.File
}

func (s *sumFiles) path(g *segment) string {
	return path.Join(s.cfg.Dir, fmt.Sprintf("sums-%08d", g.num))
}

// get returns the file of a segment. It may be closed at any time, which fails its calls.
func (s *sumFiles) get(g *segment) (f disk.File, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f = s.open[g.num]; f != nil {
		return f, nil
	}
	if len(s.open) >= maxSumFiles {
		s.closeAllLocked()
	}
	if f, err = s.cfg.FS.OpenFile(s.path(g), os.O_RDWR|os.O_CREATE, 0o644); err == nil {
		s.open[g.num] = f
	}
	return f, err
}

func (s *sumFiles) closeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeAllLocked()
}

func (s *sumFiles) closeAllLocked() {
	for _, f := range s.open {
		_ = f.Close() // it is only a cache
	}
	clear(s.open)
}

// removeWith deletes the files of a segment that holds nothing.
func (s *sumFiles) removeWith(g *segment) error {
	s.closeAll()
	if err := s.cfg.FS.Remove(s.path(g)); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	return s.cfg.FS.Remove(g.path(s.cfg.Dir))
}

// pageSums reads and writes the page checksums of one block.
type pageSums struct {
	files *sumFiles
	seg   *segment
	it    item
}

// start is the position of the block's data in its segment.
func (p pageSums) start() int64 { return int64(p.it.at.off)*sector + sector }

// offsetOf returns where the checksum of the page at off is. Whole pages of two blocks never share a place.
func (p pageSums) offsetOf(off uint32) int64 { return (p.start() + int64(off)) / page * sumBytes }

func (p pageSums) sum(off uint32, data []byte) uint32 {
	seed := uint32(p.seg.nonce) ^ uint32((p.start()+int64(off))/sector)
	return crc32.Update(seed, castagnoli, data[:page])
}

// worthKeeping reports whether the block is large enough to gain from page checksums.
func (p pageSums) worthKeeping() bool {
	return p.it.length >= chunk.SumStride && !p.files.cfg.shortLived
}

// store notes the whole pages of verified data, which starts at the page boundary off. A failure only slows reads down.
func (p pageSums) store(off uint32, data []byte) {
	if !p.worthKeeping() {
		return
	}
	sums := make([]byte, 0, len(data)/page*sumBytes)
	for at := 0; at+page <= len(data); at += page {
		sums = binary.BigEndian.AppendUint32(sums, p.sum(off+uint32(at), data[at:]))
	}
	f, err := p.files.get(p.seg)
	if err == nil {
		_, err = f.WriteAt(sums, p.offsetOf(off))
	}
	if err != nil {
		p.files.cfg.Log.Debug("cannot store page checksums", "segment", p.seg.name, "err", err)
	}
}

// read fills data with the whole pages at off, and reports whether they match their checksums.
func (p pageSums) read(off uint32, data []byte) bool {
	if !p.worthKeeping() || off+uint32(len(data)) > p.it.length {
		return false
	}
	f, err := p.files.get(p.seg)
	if err != nil {
		return false
	}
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
