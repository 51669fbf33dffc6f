package core

import (
	"agentdrive/metaserver/meta"
)

// prefetchBytes bounds the data that one reply has fetched ahead.
const prefetchBytes = 32 << 20

// blockPrefetch collects the ranges of blocks that hold the first bytes of files.
type blockPrefetch struct {
	pieces []Piece
	bytes  int
}

func (b *blockPrefetch) add(m *meta.MapResult) {
	if b.bytes >= prefetchBytes {
		return
	}
	pieces, _ := serverPieces(m, 0, min(m.Attr.Size, m.Covered, meta.PrefetchBytes)) // a read reports a corrupt map
	for _, p := range pieces {
		if p.Block != nil {
			b.pieces = append(b.pieces, p)
			b.bytes += int(p.Len)
		}
	}
}

// lowBandwidth is true with Config.NoMapPrefetch, or if the drive is limited to less than 1 MiB/s, of which the leader's
// window is a quarter. Maps carry the data of small files. Prefetched ones would delay the
// application's requests for so long that their leases become idle, and they are fetched again.
func (rp *readPlanner) lowBandwidth() bool {
	return rp.c.cfg.NoMapPrefetch || rp.c.wb.buf.window > 0 && rp.c.wb.buf.window < 256<<10
}

// mayPrefetchMap reports whether n is a leased, non-empty file that has no cached map and no
// changes that a map from the servers could lack.
func (rp *readPlanner) mayPrefetchMap(n *node) bool {
	if !n.attrValid || !n.attr.IsRegular() || n.attr.Size == 0 ||
		n.attr.Size > mapExtents*uint64(rp.c.cfg.BlockSize) || n.recalls > 0 ||
		rp.c.leases.usableLease(n) < meta.LeaseRead {
		return false
	}
	f, used := rp.c.wb.files.Get(n.ino)
	return !rp.maps.Has(n.ino) && (!used || f.isUnchanged()) && !rp.isShared(n)
}

// isListedAsCached reports whether the reply to o shows the content that a leased file has now. n is the
// node that the reply grants, or nil.
func (rp *readPlanner) isListedAsCached(o *op, n *node, listed *meta.Attr) bool {
	return n != nil && n.lastSeq <= o.afterSeq && o.id > n.changedAfter && n.recalls == 0 &&
		rp.c.leases.usableLease(n) >= meta.LeaseRead && n.attrValid && n.attr.DataVersion == listed.DataVersion
}

// cacheListedMap caches a map from the reply to o, unless it may be stale or is not needed.
func (rp *readPlanner) cacheListedMap(o *op, n *node, m *meta.MapResult) bool {
	current := rp.isListedAsCached(o, n, &m.Attr) && rp.mayPrefetchMap(n)
	if current {
		rp.cacheMap(n.ino, m, 0, meta.MaxSize)
	}
	return current
}
