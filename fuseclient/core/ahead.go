package core

import (
	"agentdrive/metaserver/meta"
)

// Who reads small files that another mount made reads many of them: a copy, a
// search, a build. Files made together have numbers close to each other, so
// when two files in a row need their maps asked for, those of their neighbours
// are asked for in the same frame.
const (
	aheadNear  = 1 << 10 // greatest distance of numbers between neighbours
	aheadFiles = 32      // maps asked for with one
	aheadLooks = 256     // nodes looked at for that
)

// ahead is a map that is being asked for before anybody reads the file.
type ahead struct {
	op      *op
	waiters []func()
}

const (
	prefetchFile  = 256 << 10 // bytes prefetched from the start of a file
	prefetchBytes = 16 << 20  // for one page of a listing
	bytesPerEntry = 16 << 10  // prefetched bytes that cost a walk as much as one entry
)

// blockPrefetch collects the ranges of blocks that hold the first bytes of files.
type blockPrefetch struct {
	pieces []Piece
	bytes  int
}

func (b *blockPrefetch) add(m *meta.MapResult) {
	if b.bytes >= prefetchBytes {
		return
	}
	pieces, _ := serverPieces(m, 0, min(m.Attr.Size, m.Covered, prefetchFile)) // a read reports a corrupt map
	for _, p := range pieces {
		if p.Block != nil {
			b.pieces = append(b.pieces, p)
			b.bytes += int(p.Len)
		}
	}
}

// near reports whether two inodes were probably made together.
func near(a, b meta.Ino) bool { return max(a, b)-min(a, b) <= aheadNear }

// mapsAhead asks for the maps of neighbours of a file whose own was just asked for.
func (rp *readPlanner) mapsAhead(ino meta.Ino) {
	last := rp.lastMiss
	rp.lastMiss = ino
	if last == 0 || last == ino || !near(last, ino) {
		return
	}
	looks, left := aheadLooks, aheadFiles
	visit := func(other meta.Ino, n *node) bool {
		if looks--; looks < 0 || left == 0 || !near(ino, other) {
			return false
		}
		if rp.worthAhead(n) {
			rp.askAhead(n)
			left--
		}
		return true
	}
	rp.c.leases.table.Ascend(ino+1, visit)
	looks += aheadLooks / 2
	rp.c.leases.table.Descend(ino-1, visit)
}

// worthAhead reports whether n is a file with content, held under a lease, of
// which nothing else is known or going on.
func (rp *readPlanner) worthAhead(n *node) bool {
	if !n.attrOK || !n.attr.IsRegular() || n.attr.Size == 0 ||
		n.attr.Size > mapExtents*uint64(rp.c.cfg.BlockSize) || n.recalls > 0 || rp.c.leases.leaseNow(n) < meta.LeaseRead {
		return false
	}
	_, used := rp.c.wb.files.Get(n.ino)
	return !rp.maps.Has(n.ino) && !used
}

func (rp *readPlanner) askAhead(n *node) {
	f := rp.c.wb.fileOf(n.ino)
	f.reads++
	rd := &reading{file: f, held: true, drops: f.drops, log: rp.c.log.last}
	o := &op{body: &meta.ReadMap{Ino: f.ino, Len: meta.MaxSize, Limit: mapExtents}, after: rp.c.wb.lastChangeSeq(f.ino)}
	rp.c.log.want = max(rp.c.log.want, o.after)
	f.ahead = &ahead{op: o}
	o.done = func(res meta.Result, err error) {
		rp.c.cache.learnRead(o, res, err)
		m, ok := res.(*meta.MapResult)
		if err == nil && ok && m.Attr.DataVersion >= rp.fenceOf(f) && rd.log >= f.blind && rp.current(rd, o) {
			rp.keepMap(f.ino, m, 0, f.cutAt(m.Attr.DataVersion))
			var blocks blockPrefetch
			blocks.add(m)
			if len(blocks.pieces) > 0 {
				rp.c.emit(Prefetch{Pieces: blocks.pieces})
			}
		}
		rp.aheadEnded(f)
	}
	o.withdrawn = func() { rp.aheadEnded(f) }
	rp.c.ops.submit(o)
}

// aheadEnded lets those go on who waited: with the map, or they ask themselves.
func (rp *readPlanner) aheadEnded(f *file) {
	a := f.ahead
	f.ahead = nil
	rp.readLeft(f)
	for _, fn := range a.waiters {
		fn()
	}
}

// waitAhead calls fn when the map that is being asked for has come; false: none is.
func (rp *readPlanner) waitAhead(ino meta.Ino, fn func()) bool {
	f, ok := rp.c.wb.files.Get(ino)
	if !ok || f.ahead == nil {
		return false
	}
	f.ahead.op.forReq = true
	f.ahead.waiters = append(f.ahead.waiters, fn)
	return true
}
