// Package extentmap caches where the bytes of files are stored. It is pure, like
// the client core that uses it, and knows nothing of leases: the caller drops a map
// when it may no longer be true.
package extentmap

import (
	"bytes"
	"sort"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Range is the bytes [Off, End) of a file. Without Inline and Block it is a hole.
// What it points to is never modified.
type Range struct {
	Off, End uint64
	Inline   []byte
	Block    *meta.BlockRef
	BlockOff uint32
}

// clip returns the part of r within [lo, hi), which must overlap it.
func (r Range) clip(lo, hi uint64) Range {
	lo, hi = max(lo, r.Off), min(hi, r.End)
	if r.Inline != nil {
		r.Inline = r.Inline[lo-r.Off : hi-r.Off : hi-r.Off]
	} else if r.Block != nil {
		r.BlockOff += uint32(lo - r.Off)
	}
	r.Off, r.End = lo, hi
	return r
}

// FromReply turns [lo, hi) of a server's map into ranges without gaps. They share
// memory with m. A malformed map gives errs.Corrupt.
func FromReply(m *meta.MapResult, lo, hi uint64) ([]Range, error) {
	if lo >= hi {
		return nil, nil
	}
	extents := m.Extents[sort.Search(len(m.Extents), func(i int) bool { return m.Extents[i].Off+uint64(m.Extents[i].Len) > lo }):]
	extents = extents[:sort.Search(len(extents), func(i int) bool { return extents[i].Off >= hi })]
	findBlock := blockFinder(m.Blocks, len(extents))
	out := make([]Range, 0, len(extents)+1)
	pos := lo
	for i := range extents {
		e := &extents[i]
		r := Range{Off: e.Off, End: e.Off + uint64(e.Len)}
		if max(r.Off, lo) < pos || r.Off >= hi || r.End <= pos {
			return nil, errs.E("read", errs.Corrupt, "extents overlap or are out of order", nil)
		}
		if e.Kind == meta.ExtentInline {
			r.Inline = e.Inline
			if len(e.Inline) != int(e.Len) {
				return nil, errs.E("read", errs.Corrupt, "inline extent of wrong length", nil)
			}
		} else {
			r.Block, r.BlockOff = findBlock(e.Block), e.BlockOff
			if r.Block == nil || uint64(e.BlockOff)+uint64(e.Len) > uint64(r.Block.Len) {
				return nil, errs.E("read", errs.Corrupt, "extent names block "+e.Block.String()+" that the map lacks or that is shorter", nil)
			}
		}
		if r.Off > pos {
			out = append(out, Range{Off: pos, End: r.Off})
		}
		r = r.clip(lo, hi)
		out, pos = append(out, r), r.End
	}
	if pos < hi {
		out = append(out, Range{Off: pos, End: hi})
	}
	return out, nil
}

// blockFinder returns a search of blocks by id. It builds an index only if that pays
// for the given number of searches.
func blockFinder(blocks []meta.BlockRef, searches int) func(chunk.BlockID) *meta.BlockRef {
	if len(blocks) <= 16 || searches <= 4 {
		return func(id chunk.BlockID) *meta.BlockRef {
			for i := range blocks {
				if blocks[i].ID == id {
					return &blocks[i]
				}
			}
			return nil
		}
	}
	index := make(map[chunk.BlockID]*meta.BlockRef, len(blocks))
	for i := range blocks {
		index[blocks[i].ID] = &blocks[i]
	}
	return func(id chunk.BlockID) *meta.BlockRef { return index[id] }
}

// detached returns r without references to a reply, which may be much larger.
func (r Range) detached() Range {
	r.Inline = bytes.Clone(r.Inline)
	if r.Block != nil {
		b := *r.Block
		b.Proof = bytes.Clone(b.Proof)
		r.Block = &b
	}
	return r
}
