package engine

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/iobuf"
)

// readFrames is readRecord for a compressed block: it fills data with the plain bytes from lo on.
func (s *Store) readFrames(g *segment, it item, lo uint32, data []byte, direct bool) error {
	if len(data) == int(it.length) {
		b, err := s.readStored(g, it, direct)
		defer b.buffer.Free()
		if err != nil {
			return err
		}
		return s.noteCorrupt(g, it, decodeFrames(data, b.data, b.frames.sizes, b.sums))
	}
	// The header says where the frames are. It comes through the page cache, so that most reads wait for the disk only once.
	head := []segmentRead{{seg: g, off: it.at.offset(), dst: make([]byte, sector)}}
	s.readSegments(head)
	rec, err := s.checkHeader(g, it, head[0].dst, head[0].err)
	if err != nil {
		return err
	}
	first := int(lo / chunk.SumStride)
	from, to := rec.frames.offset(first, it.length), rec.frames.offset(first+chunk.Strides(uint32(len(data))), it.length)
	start := from / sector * sector // whole sectors need no copy after direct I/O
	stored := iobuf.Get(int(alignUp(int64(to-start), sector)))
	defer stored.Free()
	body := []segmentRead{{seg: g, off: it.at.offset() + sector + int64(start), dst: stored.Bytes, direct: direct}}
	s.readSegments(body)
	if body[0].err != nil {
		return s.noteReadError(g, it, body[0].err)
	}
	return s.noteCorrupt(g, it, decodeFrames(data, stored.Bytes[from-start:to-start], rec.frames.sizes[first:], rec.sums[first:]))
}

// readStored reads and verifies a whole record as it is on disk. The caller has pinned the segment.
func (s *Store) readStored(g *segment, it item, direct bool) (b storedBlock, err error) {
	b.buffer = iobuf.Get(int(it.stored()))
	b.record, b.pages, err = s.readRecord(g, it, 0, b.buffer.Bytes, direct)
	if err == nil {
		b.data = b.buffer.Bytes[:b.storedLength()]
	}
	return b, err
}
