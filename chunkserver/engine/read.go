package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/internal/ranges"
	"agentdrive/internal/errs"
	"agentdrive/internal/iobuf"
)

// Read implements chunk.Store.
func (s *Store) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	const op = "chunk.get"
	if err := s.admit(ctx, op, g, chunk.RightRead); err != nil {
		return err
	}
	it, seg, err := s.pin(op, id)
	if err != nil {
		return err
	}
	defer s.unpin(seg)
	length := uint32(min(len(dst), chunk.MaxBlock+1))
	if err := chunk.CheckRange(op, id, off, length, it.length); err != nil {
		return err
	}
	byPages := ranges.Read{ID: id, Off: off, Dst: dst}
	s.ReadRanges([]*ranges.Read{&byPages})
	if byPages.Done {
		return nil
	}
	sums, strides := pageSums{&s.sums, seg, it}, widen(dst, off, chunk.SumStride, it.length)
	defer strides.finish(dst, off)
	// An intact copy in the page cache must not clear the damage that the scrub has found on the disk.
	direct := s.isLarge(it) && (!s.recent.repeats(id, strides.lo, len(strides.data)) || s.isUnreadable(id))
	if it.sectors != 0 {
		if err := s.readFrames(seg, it, strides.lo, strides.data, direct); err != nil {
			return errs.E(op, errs.Other, "", err)
		}
		return nil
	}
	_, pages, err := s.readRecord(seg, it, strides.lo, strides.data, direct)
	if err != nil {
		return errs.E(op, errs.Other, "", err)
	}
	if length < it.length && off+length <= it.length/page*page { // page checksums would have served this read
		sums.store(strides.lo, pages)
	}
	return nil
}

// around is memory for the whole checksum units around a range of a block.
type around struct {
	lo     uint32
	data   []byte
	buffer *iobuf.Buffer // nil if the range consists of whole units
}

// widen returns the units around the range that dst is for. They end at limit at most.
func widen(dst []byte, off, unit, limit uint32) around {
	lo, hi := off/unit*unit, min(uint32(alignUp(int64(off)+int64(len(dst)), int64(unit))), limit)
	if int(hi-lo) == len(dst) {
		return around{lo: lo, data: dst}
	}
	buffer := iobuf.Get(int(hi - lo))
	return around{lo, buffer.Bytes, buffer}
}

// finish takes the arguments of widen, and fills dst.
func (a around) finish(dst []byte, off uint32) {
	if a.buffer != nil {
		copy(dst, a.data[off-a.lo:])
		a.buffer.Free()
	}
}

// pin finds a block and keeps its segment from being recycled until unpin.
func (s *Store) pin(op string, id chunk.BlockID) (item, *segment, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	it, ok := s.index.Get(item{id: id})
	if ok {
		g := s.segs[it.at.seg]
		if g == nil { // only Close empties the table under the index
			return it, nil, errClosed(op)
		}
		g.readers.Add(1)
		return it, g, nil
	}
	if s.lost > 0 {
		i := slices.IndexFunc(s.damage, func(d Damage) bool { return d.Lost })
		d := s.damage[i]
		return it, nil, errs.E(op, errs.Corrupt, fmt.Sprintf("block %s is not known, but may have been in %s at offset %d", id, d.File, d.Offset), d.Err)
	}
	return it, nil, errs.E(op, errs.NotExist, fmt.Sprintf("block %s", id), nil)
}

func (s *Store) unpin(g *segment) { g.readers.Add(-1) }

// readRecord reads the header of a block, and into data what the block has from
// lo on, and verifies both. lo is a stride boundary, as is the end of data if it
// is not that of the block. Of a compressed block it can only read all sectors, undecoded.
// What fails is reported. The caller has pinned the segment. pages are the CRCs of the data's whole pages.
func (s *Store) readRecord(g *segment, it item, lo uint32, data []byte, direct bool) (_ record, pages []uint32, _ error) {
	at := it.at.offset()
	head := make([]byte, sector)
	reads := []segmentRead{{seg: g, off: at, dst: head, direct: direct}, {seg: g, off: at + sector + int64(lo), dst: data, direct: direct}}
	s.readSegments(reads)
	rec, err := s.checkHeader(g, it, head, cmp.Or(reads[0].err, reads[1].err))
	if err != nil {
		return record{}, nil, err
	}
	if pages, err = rec.verify(lo, data); err != nil {
		return record{}, nil, s.noteCorrupt(g, it, err)
	}
	if len(data) == int(it.stored()) {
		s.markReadable(it.id)
	}
	return rec, pages, nil
}

// checkHeader takes the result of reading a block's header. What fails is reported.
func (s *Store) checkHeader(g *segment, it item, head []byte, readErr error) (record, error) {
	if readErr != nil {
		return record{}, s.noteReadError(g, it, readErr)
	}
	rec, err := decodeRecord(head)
	if err == nil && (rec.kind != kindBlock || rec.id != it.id || rec.length != it.length || rec.entry().sectors != it.sectors ||
		rec.nonce != g.nonce || rec.offset != it.at.offset()) {
		err = errs.E("segment.read", errs.Corrupt, "unexpected record at this offset", nil)
	}
	return rec, s.noteCorrupt(g, it, err)
}

// noteReadError records that the disk has failed to read a block.
func (s *Store) noteReadError(g *segment, it item, cause error) error {
	s.markUnreadable(it)
	return errs.E("segment.read", errs.IO, fmt.Sprintf("%s: offset %d: block %s", g.name, it.at.offset(), it.id), cause)
}

// noteCorrupt reports a block that has failed a check. It does nothing for a nil cause.
func (s *Store) noteCorrupt(g *segment, it item, cause error) error {
	if cause == nil {
		return nil
	}
	err := errs.E("segment.read", errs.Corrupt, fmt.Sprintf("%s: offset %d: block %s", g.name, it.at.offset(), it.id), cause)
	s.report(Damage{File: g.name, Offset: it.at.offset(), ID: it.id, Err: err})
	s.markUnreadable(it)
	return err
}

// storedBlock is a verified block in the form that it has on disk.
type storedBlock struct {
	record
	data   []byte
	pages  []uint32      // the CRCs of the whole pages of plain data
	buffer *iobuf.Buffer // lent memory; may be nil
}

// readBlock reads and verifies a whole block if it still lies where it says;
// ok=false if it has moved or gone.
func (s *Store) readBlock(it item) (b storedBlock, ok bool, err error) {
	now, g, err := s.pin("segment.read", it.id)
	if errs.Is(err, errs.NotExist) {
		return b, false, nil
	}
	if err != nil {
		return b, false, err
	}
	defer s.unpin(g)
	if now.at != it.at {
		return b, false, nil
	}
	b, err = s.readStored(g, now, s.isLarge(now))
	return b, true, err
}

// isLarge reports whether a block is worth direct I/O.
func (s *Store) isLarge(it item) bool { return it.length >= chunk.SumStride && !s.cfg.shortLived }

// compare tells whether the stored block it is intact and has b's content;
// kind errs.Corrupt when it is not intact. A block that went away meanwhile
// counts as not intact: the put stores it again.
func (s *Store) compare(it item, b *chunk.Block) (bool, error) {
	stored, ok, err := s.readBlock(it)
	defer stored.buffer.Free()
	if err != nil {
		return false, err
	}
	if !ok {
		return false, errs.E("chunk.put", errs.Corrupt, fmt.Sprintf("block %s was removed", it.id), nil)
	}
	if !stored.isCompressed() {
		return slices.Equal(stored.data, b.Data), nil
	}
	plain := iobuf.Get(int(stored.length))
	defer plain.Free()
	err = decodeFrames(plain.Bytes, stored.data, stored.frames.sizes, stored.sums)
	return err == nil && slices.Equal(plain.Bytes, b.Data), err
}
