package core

import (
	"agentdrive/metaserver/meta"
)

// A program that reads small files from another mount (a copy, a search, a
// build) usually reads many. Files that were created together have nearby inode
// numbers. So when two nearby files in a row miss the extent map cache, the
// maps of their neighbours are fetched in the same batch.
const (
	neighbourDistance  = 1 << 10 // largest difference between the inode numbers of neighbours
	neighbourMaps      = 32      // maps prefetched for one miss
	neighbourScanLimit = 256     // nodes examined to find them
)

// mapPrefetch is an extent map that is being fetched before the file is read.
type mapPrefetch struct {
	op      *op
	waiters []func()
}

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

// lowBandwidth reports whether the drive is limited to less than 1 MiB/s, of which the leader's
// window is a quarter. Maps carry the data of small files. Prefetched ones would delay the
// application's requests for so long that their leases become idle, and they are fetched again.
func (rp *readPlanner) lowBandwidth() bool {
	return rp.c.wb.buf.window > 0 && rp.c.wb.buf.window < 256<<10
}

// areNeighbours reports whether two inodes were probably created together.
func areNeighbours(a, b meta.Ino) bool { return max(a, b)-min(a, b) <= neighbourDistance }

// prefetchNeighbourMaps fetches the maps of the neighbours of a file whose own
// map has just been requested.
func (rp *readPlanner) prefetchNeighbourMaps(ino meta.Ino) {
	last := rp.lastMiss
	rp.lastMiss = ino
	if last == 0 || last == ino || !areNeighbours(last, ino) || rp.lowBandwidth() {
		return
	}
	budget, left := neighbourScanLimit, neighbourMaps
	visit := func(other meta.Ino, n *node) bool {
		if budget--; budget < 0 || left == 0 || !areNeighbours(ino, other) {
			return false
		}
		if rp.mayPrefetchMap(n) {
			rp.prefetchMap(n)
			left--
		}
		return true
	}
	rp.c.leases.table.Ascend(ino+1, visit)
	budget += neighbourScanLimit / 2
	rp.c.leases.table.Descend(ino-1, visit)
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
	return !rp.maps.Has(n.ino) && (!used || f.isUnchanged())
}

func (rp *readPlanner) prefetchMap(n *node) {
	f := rp.c.wb.ensureFile(n.ino)
	f.reads++
	rd := &pendingRead{file: f, hadLease: true, mapDrops: f.mapDrops, logSeq: rp.c.log.last}
	o := &op{
		body: &meta.ReadMap{Ino: f.ino, Len: meta.MaxSize, Limit: mapExtents}, afterSeq: rp.c.wb.lastChangeSeq(f.ino),
	}
	rp.c.log.flushTo = max(rp.c.log.flushTo, o.afterSeq)
	f.mapPrefetch = &mapPrefetch{op: o}
	o.done = func(res meta.Result, err error) {
		rp.c.cache.cacheReadResult(o, res, err)
		m, ok := res.(*meta.MapResult)
		if err == nil && ok && m.Attr.DataVersion >= rp.requiredMapVersion(f) &&
			rd.logSeq >= f.unversionedSeq && rp.mapIsCacheable(rd, o) {
			rp.cacheMap(f.ino, m, 0, f.truncatedAt(m.Attr.DataVersion))
			var blocks blockPrefetch
			blocks.add(m)
			if len(blocks.pieces) > 0 {
				rp.c.emit(Prefetch{Pieces: blocks.pieces})
			}
		}
		rp.onMapPrefetchDone(f)
	}
	o.onWithdrawn = func() { rp.onMapPrefetchDone(f) }
	rp.c.ops.submit(o)
}

// onMapPrefetchDone wakes the reads that waited for the prefetch. If it failed,
// they fetch the map themselves.
func (rp *readPlanner) onMapPrefetchDone(f *file) {
	a := f.mapPrefetch
	f.mapPrefetch = nil
	rp.releaseFile(f)
	for _, fn := range a.waiters {
		fn()
	}
}

// waitForMapPrefetch calls fn when the file's map prefetch has finished. It
// returns false if none is in flight.
func (rp *readPlanner) waitForMapPrefetch(ino meta.Ino, fn func()) bool {
	f, ok := rp.c.wb.files.Get(ino)
	if !ok || f.mapPrefetch == nil {
		return false
	}
	f.mapPrefetch.op.awaited = true
	f.mapPrefetch.waiters = append(f.mapPrefetch.waiters, fn)
	return true
}

// cacheListedMap caches a map from the reply to o, unless it may be stale. n is the node that
// the reply grants, or nil.
func (rp *readPlanner) cacheListedMap(o *op, n *node, m *meta.MapResult) bool {
	current := n != nil && n.lastSeq <= o.afterSeq && o.id > n.changedAfter && rp.mayPrefetchMap(n) && n.attr.DataVersion == m.Attr.DataVersion
	if current {
		rp.cacheMap(n.ino, m, 0, meta.MaxSize)
	}
	return current
}
