package core

import "github.com/tidwall/btree"

const (
	// mergeMax bounds the segments that grow by appending small writes: long
	// enough to make per-write overhead small, short enough that copying while
	// growing stays cheap.
	mergeMax = 64 << 10
	// segmentCost is charged for each segment besides its bytes, so that many
	// tiny writes cannot hold much more memory than MaxDirty says.
	segmentCost = 96
)

// segment is a contiguous range of written bytes. The bytes are never modified
// in place, so blocks may refer to data while the segment grows,
// is truncated or is replaced. A segment never crosses a chunk boundary (a
// multiple of the block size).
type segment struct {
	off         uint64
	data        []byte
	first, last uint64 // numbers of the oldest and newest write in it
	memory      []byte // the write's original slice, with its capacity: see run.join
	backing     int    // bytes of memory that data keeps alive
}

func (s *segment) end() uint64 { return s.off + uint64(len(s.data)) }

// extend appends data, without a copy if it follows the segment in memory.
func (s *segment) extend(data []byte) {
	if n := len(s.data) + len(data); cap(s.memory) >= n && &s.memory[:n][len(s.data)] == &data[0] {
		s.data, s.backing = s.memory[:n:n], max(s.backing, n)
		return
	}
	s.data = append(s.data, data...)
	s.memory, s.backing = nil, cap(s.data)
}

// dirtySet is an ordered set of disjoint segments in which the newest write
// wins. Adding a write costs O(log n), plus amortised O(1) for each segment
// that it covers. Bytes are copied only to merge small sequential writes, and
// for a remainder that would keep four times its size alive.
type dirtySet struct {
	chunk uint64 // bytes; segments end at its multiples
	segs  btree.Map[uint64, *segment]
	bytes int
	fill  map[uint64]int // bytes present in each chunk; never iterated
	last  uint64         // number of the newest write
	view  bool           // the set borrows its slices, so it never merges or copies them
}

func newDirtySet(chunk uint64) dirtySet {
	return dirtySet{chunk: chunk, fill: make(map[uint64]int)}
}

// cost returns the memory charged for the set.
func (d *dirtySet) cost() int { return d.bytes + segmentCost*d.segs.Len() }

// put adds a write that lies within one chunk. seq must increase from call to
// call. The set takes ownership of data.
func (d *dirtySet) put(off uint64, data []byte, seq uint64) {
	memory := data
	data = data[:len(data):len(data)]
	before := d.last
	d.last = seq
	d.removeRange(off, off+uint64(len(data)))
	if !d.view && len(data) < mergeMax && off%d.chunk != 0 {
		// Merge only with the immediately preceding write. Segments then cover
		// disjoint periods of time, so publishing the older ones publishes a
		// prefix of the writes.
		if p := d.segmentBefore(off); p != nil && p.end() == off && p.last == before &&
			len(p.data)+len(data) <= mergeMax {
			p.extend(data)
			p.last = seq
			d.account(off, len(data))
			return
		}
	}
	d.insert(&segment{off: off, data: data, memory: memory, first: seq, last: seq, backing: len(data)})
}

func (d *dirtySet) account(off uint64, n int) {
	d.bytes += n
	k := off / d.chunk
	if d.fill[k] += n; d.fill[k] == 0 {
		delete(d.fill, k)
	}
}

func (d *dirtySet) insert(s *segment) {
	d.segs.Set(s.off, s)
	d.account(s.off, len(s.data))
}

func (d *dirtySet) remove(s *segment) {
	d.segs.Delete(s.off)
	d.account(s.off, -len(s.data))
}

// segmentBefore returns the last segment that starts before off, or nil.
func (d *dirtySet) segmentBefore(off uint64) (p *segment) {
	if off == 0 {
		return nil
	}
	d.segs.Descend(off-1, func(_ uint64, s *segment) bool { p = s; return false })
	return p
}

// segmentFrom returns the first segment that starts at off or later, or nil.
func (d *dirtySet) segmentFrom(off uint64) (p *segment) {
	d.segs.Ascend(off, func(_ uint64, s *segment) bool { p = s; return false })
	return p
}

// removeRange removes [lo, hi).
func (d *dirtySet) removeRange(lo, hi uint64) {
	if p := d.segmentBefore(lo); p != nil && p.end() > lo {
		whole := p.data
		d.account(p.off, int(lo)-int(p.end()))
		n := lo - p.off
		p.data = whole[:n:n]
		if tail := hi - p.off; tail < uint64(len(whole)) {
			d.insert(d.compact(&segment{off: hi, data: whole[tail:], first: p.first, last: p.last, backing: p.backing}))
		}
		d.compact(p)
	}
	for s := d.segmentFrom(lo); s != nil && s.off < hi; s = d.segmentFrom(lo) {
		d.remove(s)
		if s.end() > hi {
			n := hi - s.off
			d.insert(d.compact(&segment{off: hi, data: s.data[n:], first: s.first, last: s.last, backing: s.backing}))
		}
	}
}

// compact copies a segment that keeps much more memory alive than it uses.
func (d *dirtySet) compact(s *segment) *segment {
	if !d.view && len(s.data)*4 < s.backing {
		s.data = append(make([]byte, 0, len(s.data)), s.data...)
		s.memory, s.backing = nil, len(s.data)
	}
	return s
}

// end returns the end of the last segment, or 0.
func (d *dirtySet) end() uint64 {
	if _, s, ok := d.segs.Max(); ok {
		return s.end()
	}
	return 0
}

// scan calls fn for the parts of segments in [lo, hi), ascending.
func (d *dirtySet) scan(lo, hi uint64, fn func(off uint64, data []byte)) {
	if p := d.segmentBefore(lo); p != nil && p.end() > lo {
		fn(lo, p.data[lo-p.off:min(hi, p.end())-p.off])
	}
	d.segs.Ascend(lo, func(off uint64, s *segment) bool {
		if off >= hi {
			return false
		}
		fn(off, s.data[:min(hi, s.end())-off])
		return true
	})
}

// chunkFull reports whether every byte of the chunk at off is present.
func (d *dirtySet) chunkFull(off uint64) bool { return d.fill[off/d.chunk] == int(d.chunk) }

// takeAll empties the set and returns its segments, ascending.
func (d *dirtySet) takeAll() []*segment {
	out := d.segs.Values()
	d.segs.Clear()
	clear(d.fill)
	d.bytes = 0
	return out
}

// takeChunk removes and returns the chunk at off, and everything written before
// the newest write in it, so that the published data of a file is always a
// prefix of its writes.
func (d *dirtySet) takeChunk(off uint64) []*segment {
	lo := off - off%d.chunk
	var newest uint64
	d.segs.Ascend(lo, func(o uint64, s *segment) bool {
		if o >= lo+d.chunk {
			return false
		}
		newest = max(newest, s.last)
		return true
	})
	var out []*segment
	d.segs.Scan(func(_ uint64, s *segment) bool {
		if s.first <= newest {
			out = append(out, s)
		}
		return true
	})
	if len(out) == d.segs.Len() {
		return d.takeAll()
	}
	for _, s := range out {
		d.remove(s)
	}
	return out
}
