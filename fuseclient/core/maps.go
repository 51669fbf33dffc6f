package core

import (
	"slices"

	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/metaserver/meta"
)

// A file's extent map is cached, as the servers have it, while a lease on the inode
// is held. Reads lay the unpublished data over it.
const (
	mapExtents = 64       // asked for from the start of a file, or one for each mapStride of it
	mapStride  = 1 << 20  // bytes
	mapAhead   = 16       // least extents asked for from the offset of a read
	mapsMax    = 32 << 20 // bytes of memory for all maps
)

// keepMap caches a reply that speaks for the file from offset lo on. Content from
// offset cut on has been truncated since.
func (rp *readPlanner) keepMap(ino meta.Ino, m *meta.MapResult, lo, cut uint64) {
	hi := min(m.Covered, meta.MaxSize)
	if hi >= m.Attr.Size {
		hi = meta.MaxSize
	}
	ranges, err := extentmap.FromReply(m, lo, min(hi, cut))
	if err == nil { // a read reports a corrupt map
		rp.maps.Fill(ino, m.Attr.DataVersion, append(ranges, extentmap.Range{Off: cut, End: meta.MaxSize})...)
	}
}

// dropMap forgets what is known of a file's content at the servers: its lease
// falls, or it is about to be changed other than through the log.
func (rp *readPlanner) dropMap(ino meta.Ino) {
	if f, ok := rp.c.wb.files.Get(ino); ok {
		f.drops++
	}
	rp.maps.Drop(ino)
}

// clipMap cuts a cached map at size.
func (rp *readPlanner) clipMap(ino meta.Ino, size uint64) {
	if m := rp.maps.Get(ino); m != nil {
		rp.maps.Overwrite(m, extentmap.Range{Off: size, End: meta.MaxSize})
	}
}

// foldMap enters a part into the cached map of its file: the servers have it.
func (rp *readPlanner) foldMap(p *part) {
	m := rp.maps.Get(p.f.ino)
	if m == nil {
		return
	}
	// The map may already have had later parts, which this one now hides. They are
	// still in flight, so the lower version lays them over it again.
	m.Version = p.version
	var block *meta.BlockRef
	if b := p.put; b != nil {
		block = &meta.BlockRef{ID: b.fact.ID, PG: b.fact.PG, Epoch: b.fact.Epoch, Len: b.fact.Len, Missing: slices.Clone(b.fact.Missing)}
	}
	for _, s := range p.view {
		r := extentmap.Range{Off: s.off, End: s.end(), Block: block, BlockOff: s.at}
		if block == nil {
			r.Inline, r.BlockOff = slices.Clone(s.data), 0 // it may be part of a large buffer
		}
		rp.maps.Overwrite(m, r)
	}
}

// piecesOf converts the ranges of one read.
func piecesOf(ranges []extentmap.Range) []Piece {
	out := make([]Piece, len(ranges))
	for i, r := range ranges {
		out[i] = Piece{Len: uint32(r.End - r.Off), Data: r.Inline, Block: r.Block, BlockOff: r.BlockOff}
	}
	return out
}
