package engine

import "agentdrive/chunkserver/internal/ranges"

// pageRead reads the whole pages around a range, and verifies them by their page checksums.
type pageRead struct {
	*ranges.Read
	pageSums
	around
	sums []byte
}

// ReadRanges implements ranges.Reader.
func (s *Store) ReadRanges(reads []*ranges.Read) {
	planned, calls := make([]pageRead, 0, len(reads)), make([]segmentRead, 0, len(reads))
	for _, read := range reads {
		if r, ok := s.planPages(read); ok {
			off := r.start() + int64(r.lo)
			planned = append(planned, r)
			calls = append(calls, segmentRead{seg: r.seg, off: off, dst: r.data, direct: !s.recent.repeats(r.ID, r.lo, len(r.data))})
		}
	}
	s.readSegments(calls)
	for i, r := range planned {
		if calls[i].err == nil {
			r.Sum, r.Done = r.verify(r.lo, r.data, r.sums)
		}
		r.finish(r.Dst, r.Off)
		if r.Done && len(r.data) != len(r.Dst) {
			r.Sum = crc(r.Dst)
		}
		s.unpin(r.seg)
	}
}

// planPages pins the segment if the range has page checksums. A read of a whole block goes
// through the record instead, and so checks the header too.
func (s *Store) planPages(read *ranges.Read) (r pageRead, ok bool) {
	it, seg, err := s.pin("chunk.get", read.ID)
	if err != nil {
		return r, false
	}
	r = pageRead{Read: read, pageSums: pageSums{&s.sums, seg, it}}
	end := int64(read.Off) + int64(len(read.Dst))
	if len(read.Dst) > 0 && len(read.Dst) < int(it.length) && end <= int64(it.length) {
		r.sums = r.load(read.Off/page*page, uint32(alignUp(end, page)))
	}
	if r.sums == nil {
		s.unpin(seg)
		return r, false
	}
	r.around = widen(read.Dst, read.Off, page, it.length)
	return r, true
}
