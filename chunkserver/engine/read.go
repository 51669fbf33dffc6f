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
	direct := sums.worthKeeping() && (!s.recent.repeats(id, strides.lo, len(strides.data)) || s.isUnreadable(id))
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
// is not that of the block. What fails is reported. The caller has pinned the
// segment. pages are the CRCs of the data's whole pages.
func (s *Store) readRecord(g *segment, it item, lo uint32, data []byte, direct bool) (_ record, pages []uint32, _ error) {
	at := int64(it.at.off) * sector
	head := make([]byte, sector)
	reads := []segmentRead{{seg: g, off: at, dst: head, direct: direct}, {seg: g, off: at + sector + int64(lo), dst: data, direct: direct}}
	s.readSegments(reads)
	if err := cmp.Or(reads[0].err, reads[1].err); err != nil {
		err = errs.E("segment.read", errs.IO, fmt.Sprintf("%s: offset %d: block %s", g.name, at, it.id), err)
		s.markUnreadable(it)
		return record{}, nil, err
	}
	rec, err := decodeRecord(head)
	switch {
	case err != nil:
	case rec.kind != kindBlock || rec.id != it.id || rec.length != it.length || rec.nonce != g.nonce || rec.offset != at:
		err = errs.E("segment.read", errs.Corrupt, "unexpected record at this offset", nil)
	default:
		first := int(lo / chunk.SumStride)
		sums := rec.sums[first:][:chunk.Strides(uint32(len(data)))]
		var bad int
		if pages, bad = verifyStrides(data, sums); bad >= 0 {
			err = errs.E("segment.read", errs.Corrupt, fmt.Sprintf("data checksum %d wrong", first+bad), nil)
		}
	}
	if err != nil {
		err = errs.E("segment.read", errs.Corrupt, fmt.Sprintf("%s: offset %d: block %s", g.name, at, it.id), err)
		s.report(Damage{File: g.name, Offset: at, ID: it.id, Err: err})
		s.markUnreadable(it)
		return record{}, nil, err
	}
	if len(data) == int(it.length) {
		s.markReadable(it.id)
	}
	return rec, pages, nil
}

// loadedBlock is a verified block in lent memory.
type loadedBlock struct {
	chunk.Block
	pages  []uint32
	buffer *iobuf.Buffer // may be nil
}

// readBlock reads and verifies a whole block if it still lies where it says;
// ok=false if it has moved or gone.
func (s *Store) readBlock(it item) (b loadedBlock, ok bool, err error) {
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
	b.buffer = iobuf.Get(int(now.length))
	rec, pages, err := s.readRecord(g, now, 0, b.buffer.Bytes, pageSums{&s.sums, g, now}.worthKeeping())
	if err != nil {
		return b, true, err
	}
	b.Block, b.pages = chunk.Block{ID: rec.id, Owner: rec.owner, Sums: rec.sums, Data: b.buffer.Bytes}, pages
	return b, true, nil
}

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
	return slices.Equal(stored.Data, b.Data), nil
}
