package engine

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// strideBuffers hold the whole checksum strides around a read.
var strideBuffers = sync.Pool{New: func() any { return new([]byte) }}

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
	sums, short := pageSums{&s.sums, seg, it}, length < chunk.SumStride
	if short && readAligned(dst, off, page, it.length+page, sums.read) {
		return nil
	}
	readAligned(dst, off, chunk.SumStride, it.length, func(lo uint32, data []byte) bool {
		if _, err = s.readRecord(seg, it, lo, data); err == nil && short {
			sums.store(lo, data)
		}
		return err == nil
	})
	if err != nil {
		return errs.E(op, errs.Other, "", err)
	}
	return nil
}

// readAligned fills dst from off on, by a read of the whole units around it that ends at limit at most.
func readAligned(dst []byte, off, unit, limit uint32, read func(lo uint32, data []byte) bool) bool {
	lo, hi := off/unit*unit, min(uint32(alignUp(int64(off)+int64(len(dst)), int64(unit))), limit)
	if int(hi-lo) == len(dst) {
		return read(lo, dst)
	}
	buf := strideBuffers.Get().(*[]byte)
	defer strideBuffers.Put(buf)
	*buf = slices.Grow((*buf)[:0], int(hi-lo))
	data := (*buf)[:hi-lo]
	if !read(lo, data) {
		return false
	}
	copy(dst, data[off-lo:])
	return true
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
// segment.
func (s *Store) readRecord(g *segment, it item, lo uint32, data []byte) (record, error) {
	at := int64(it.at.off) * sector
	head := make([]byte, sector)
	err := readFull(g.file, head, at)
	if err == nil {
		err = readFull(g.file, data, at+sector+int64(lo))
	}
	if err != nil {
		err = errs.E("segment.read", errs.IO, fmt.Sprintf("%s: offset %d: block %s", g.name, at, it.id), err)
		s.markUnreadable(it)
		return record{}, err
	}
	rec, err := decodeRecord(head)
	switch {
	case err != nil:
	case rec.kind != kindBlock || rec.id != it.id || rec.length != it.length || rec.nonce != g.nonce || rec.offset != at:
		err = errs.E("segment.read", errs.Corrupt, "unexpected record at this offset", nil)
	default:
		first := int(lo / chunk.SumStride)
		sums := rec.sums[first:][:chunk.Strides(uint32(len(data)))]
		if i := chunk.BadStride(data, sums); i >= 0 {
			err = errs.E("segment.read", errs.Corrupt, fmt.Sprintf("data checksum %d wrong", first+i), nil)
		}
	}
	if err != nil {
		err = errs.E("segment.read", errs.Corrupt, fmt.Sprintf("%s: offset %d: block %s", g.name, at, it.id), err)
		s.report(Damage{File: g.name, Offset: at, ID: it.id, Err: err})
		s.markUnreadable(it)
		return record{}, err
	}
	if len(data) == int(it.length) {
		s.markReadable(it.id)
	}
	return rec, nil
}

// readBlock reads and verifies a whole block if it still lies where it says;
// ok=false if it has moved or gone.
func (s *Store) readBlock(it item) (b chunk.Block, ok bool, err error) {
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
	data := make([]byte, now.length)
	rec, err := s.readRecord(g, now, 0, data)
	if err != nil {
		return b, true, err
	}
	return chunk.Block{ID: rec.id, Owner: rec.owner, Sums: rec.sums, Data: data}, true, nil
}

// compare tells whether the stored block it is intact and has b's content;
// kind errs.Corrupt when it is not intact. A block that went away meanwhile
// counts as not intact: the put stores it again.
func (s *Store) compare(it item, b *chunk.Block) (bool, error) {
	stored, ok, err := s.readBlock(it)
	if err != nil {
		return false, err
	}
	if !ok {
		return false, errs.E("chunk.put", errs.Corrupt, fmt.Sprintf("block %s was removed", it.id), nil)
	}
	return slices.Equal(stored.Data, b.Data), nil
}
