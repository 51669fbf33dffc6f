package core

import (
	"slices"

	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/metaserver/meta"
)

// The servers' extent map of a file is cached while the inode is leased. Reads
// overlay the unpublished data on it.
const (
	mapExtents    = 64      // extents requested from the start of a file, or one for each mapStride
	mapStride     = 1 << 20 // bytes
	mapMinExtents = 16      // fewest extents requested from the offset of a read
)

func newMapCache(c *Client) *extentmap.Cache { return extentmap.New(c.maxMapBytes()) }

// cacheMap caches a reply that covers the file from offset lo. Content from
// offset cut on has been truncated since.
func (rp *readPlanner) cacheMap(ino meta.Ino, m *meta.MapResult, lo, cut uint64) {
	hi := min(m.Covered, meta.MaxSize)
	if hi >= m.Attr.Size {
		hi = meta.MaxSize
	}
	ranges, err := extentmap.FromReply(m, lo, min(hi, cut))
	if err == nil { // a read reports a corrupt map
		rp.maps.Fill(ino, m.Attr.DataVersion, append(ranges, extentmap.Range{Off: cut, End: meta.MaxSize})...)
	}
}

// dropMap drops a file's cached extent map, because its lease ends or its
// content is about to change other than through the log.
func (rp *readPlanner) dropMap(ino meta.Ino) {
	if f, ok := rp.c.wb.files.Get(ino); ok {
		f.mapDrops++
	}
	if n := rp.c.leases.nodeOf(ino); n != nil {
		n.prefetched &^= listMaps
		n.fileID = nil
	}
	rp.maps.Drop(ino)
}

// expireMaps empties the cache: see meta.MapLifetime. The prefetcher starts over, because it would
// take each missing map for a sign that its fetches are too large for the cache.
func (rp *readPlanner) expireMaps() {
	for _, ino := range rp.maps.Files() {
		if n := rp.c.leases.nodeOf(ino); n != nil {
			n.prefetched &^= listMaps
		}
		rp.maps.Drop(ino)
	}
	rp.c.prefetch.history = nil
	rp.mapsExpiredAt = rp.c.now
}

// keepsMap reports whether a synchronous mutation updates the cached map when it is done,
// instead of dropping it. That is so for a hole in a file that nobody else can change.
func (rp *readPlanner) keepsMap(op meta.Op) bool {
	x, ok := op.(*meta.Fallocate)
	if !ok || !x.Punch {
		return false
	}
	n := rp.c.leases.nodeOf(x.Ino)
	return n != nil && n.lease == meta.LeaseWrite
}

// punchMap brings a cached map up to date after one step of a Fallocate.
func (rp *readPlanner) punchMap(x *meta.Fallocate, done *meta.AttrResult) {
	m := rp.maps.Get(x.Ino)
	f, open := rp.c.wb.files.Get(x.Ino)
	// A part whose acknowledgement comes later would cover the hole again.
	if m == nil || !open || len(f.parts) > 0 || !rp.keepsMap(x) {
		rp.dropMap(x.Ino)
		return
	}
	f.mapDrops++ // maps in flight may be older
	rp.maps.Overwrite(m, extentmap.Range{Off: x.Off, End: min(done.Off, x.Off+x.Len)})
}

// truncateMap truncates a cached map to size.
func (rp *readPlanner) truncateMap(ino meta.Ino, size uint64) {
	if m := rp.maps.Get(ino); m != nil {
		rp.maps.Overwrite(m, extentmap.Range{Off: size, End: meta.MaxSize})
	}
}

// addPartToMap adds a part that has been published to its file's cached map.
func (rp *readPlanner) addPartToMap(p *part) {
	m := rp.maps.Get(p.f.ino)
	if m == nil {
		return
	}
	// The map may already have included later parts, which this one now hides.
	// They are still in flight, so lowering the version makes reads overlay
	// them again.
	m.Version = p.version
	var block *meta.BlockRef
	if b := p.upload; b != nil {
		block = &meta.BlockRef{
			ID: b.block.ID, PG: b.block.PG, Epoch: b.block.Epoch, Len: b.block.Len,
			Missing: slices.Clone(b.block.Missing),
		}
	}
	for _, s := range p.visible {
		r := extentmap.Range{Off: s.off, End: s.end(), Block: block, BlockOff: s.blockOff}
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
