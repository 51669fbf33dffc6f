package core

import (
	"slices"

	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// mapLimit bounds the extents in one ReadMap. A read that needs more sends
// further requests.
const mapLimit = 1024

// wholeMapBlocks is the size, in full blocks, of the largest file whose map is
// requested from offset 0.
const wholeMapBlocks = mapLimit

// readPlanner answers a read with a FilePlan, which says where its bytes are.
type readPlanner struct {
	c    *Client
	maps *extentmap.Cache

	mapsExpiredAt Time
}

// pendingRead is a ReadFile that waits for an extent map.
type pendingRead struct {
	req    *request
	file   *file
	pos    uint64 // planned up to here
	end    uint64 // end offset of the request
	pieces []Piece
	args   ReadFile
	first  meta.Attr // as of the first piece

	whole     bool   // the map was requested from offset 0
	from      uint64 // offset from which the map was requested
	hadLease  bool   // a lease was held when the map was requested
	logSeq    uint64 // last log record at that time
	mapDrops  uint64 // file.mapDrops at that time
	cacheable bool   // a lease covers all maps received so far
	staleMaps int
}

// maxStaleMaps bounds how often a read requests a map again because it was too
// old.
const maxStaleMaps = 1000

func (rp *readPlanner) readFile(r *request, o ReadFile) {
	if o.Off > meta.MaxSize {
		o.Off = meta.MaxSize
	}
	if o.Fresh {
		rp.dropMap(o.Ino)
	}
	f, ok := rp.c.wb.files.Get(o.Ino)
	if o.BeforeWrite && !rp.c.leases.canBuffer(o.Ino) ||
		ok && f.mapped && f.handles > 0 && rp.c.leases.usableLeaseOf(o.Ino) != meta.LeaseWrite && !rp.c.leases.hasPendingRecall(o.Ino) {
		// A mapping can dirty these pages without a request, so read them under
		// a write lease (C8).
		rp.c.leases.acquire(r, []meta.Grant{{Ino: o.Ino, Kind: meta.LeaseWrite}}, func(error) { rp.planRead(r, o) })
		return
	}
	if rp.c.delaysRecall(o) { // the Ack usually leaves during the pause
		rp.c.slicer.pause(func() { rp.planRead(r, o) })
		return
	}
	rp.planRead(r, o)
}

// planRead answers a read from the cached map, or fetches the map.
func (rp *readPlanner) planRead(r *request, o ReadFile) {
	if r.done || rp.readFromCache(r, o) {
		return
	}
	if rp.c.prefetch.onMapMiss(r, o) {
		return
	}
	rp.readFromServer(r, o)
}

// readFromCache answers a read without the servers, if a lease is held and the
// map is cached.
func (rp *readPlanner) readFromCache(r *request, o ReadFile) bool {
	m := rp.maps.Get(o.Ino)
	n := rp.c.leases.nodeOf(o.Ino)
	if !rp.c.leases.canRead(n) || !n.attrValid {
		return false
	}
	end := min(o.Off+uint64(o.Len), n.attr.Size)
	pos := min(o.Off, end)
	if m == nil {
		return rp.readShared(r, n, pos, end)
	}
	ranges, ok := m.Lookup(pos, end)
	if !ok {
		return false
	}
	rp.c.leases.touchNode(n)
	keep := rp.c.leases.mayKeepPages(n)
	if keep && n.prefetched.covers(listMaps) && pos == 0 && end == n.attr.Size {
		rp.maps.Release(m) // the kernel will cache the whole file
	}
	rp.c.prefetch.noteUse(n, listMaps)
	pieces := piecesOf(ranges)
	if f, ok := rp.c.wb.files.Get(o.Ino); ok {
		pieces = rp.overlay(f, m.Version, pieces, pos, end)
	}
	rp.c.answer(r, &FilePlan{Attr: n.attr, Off: pos, Pieces: mergePieces(pieces), Keep: keep, Cached: !o.Fresh}, nil)
	return true
}

func (rp *readPlanner) readFromServer(r *request, o ReadFile) {
	f := rp.c.wb.ensureFile(o.Ino)
	f.reads++
	rd := &pendingRead{req: r, args: o, file: f, pos: o.Off, end: o.Off + uint64(o.Len), cacheable: true}
	rd.whole = rp.wantsWholeMap(o)
	rp.requestMap(rd)
}

// wantsWholeMap reports whether to request the map from the start of the file.
func (rp *readPlanner) wantsWholeMap(o ReadFile) bool {
	if rp.maps.Has(o.Ino) || rp.c.slicer.isBusy(o.Ino) {
		return false
	}
	if n := rp.c.leases.nodeOf(o.Ino); n != nil && n.attrValid {
		return n.attr.Size <= wholeMapBlocks*uint64(rp.c.cfg.BlockSize)
	}
	return o.Off == 0
}

func (rp *readPlanner) requestMap(rd *pendingRead) {
	body := &meta.ReadMap{Ino: rd.file.ino, Off: rd.pos, Len: rd.end - rd.pos, Limit: mapLimit}
	if rd.whole {
		body.Off, body.Len, body.Limit = 0, meta.MaxSize, mapExtents
		if n := rp.c.leases.nodeOf(rd.file.ino); n != nil && n.attrValid {
			body.Limit = uint32(min(max(n.attr.Size/mapStride, mapExtents), mapLimit))
		}
	} else if rd.cacheable && rd.pos == rd.args.Off && rp.c.leases.usableLeaseOf(rd.file.ino) >= meta.LeaseRead {
		// Enough extents for this read if each is a page, and more of the file if not.
		body.Len, body.Limit = meta.MaxSize-rd.pos, uint32(min(mapMinExtents+body.Len/4096, mapLimit))
	}
	rd.from = body.Off
	o := &op{body: body, awaited: true}
	if !rp.c.leases.isAuthoritative(rd.file.ino) {
		// Under a write lease this is not needed: unpublished data is overlaid
		// on the map.
		o.afterSeq = rp.c.wb.lastChangeSeq(rd.file.ino)
		rp.c.log.flushTo = max(rp.c.log.flushTo, o.afterSeq)
	}
	rd.hadLease = rp.c.leases.usableLeaseOf(rd.file.ino) >= meta.LeaseRead
	rd.mapDrops, rd.logSeq = rd.file.mapDrops, rp.c.log.last
	o.done = func(res meta.Result, err error) {
		rp.c.cache.cacheReadResult(o, res, err)
		rp.onMapReply(rd, o, res, err)
	}
	o.onWithdrawn = func() { rp.finishRead(rd, nil, nil) }
	rd.req.op = o
	rp.c.ops.submit(o)
}

// mapIsCacheable reports whether a lease covers the map in the reply to o, so
// that it stays current until a recall.
func (rp *readPlanner) mapIsCacheable(rd *pendingRead, o *op) bool {
	if rp.c.leases.usableLeaseOf(rd.file.ino) < meta.LeaseRead {
		return false
	}
	return rd.hadLease && rd.mapDrops == rd.file.mapDrops || rp.c.leases.grantedNode(o, rd.file.ino) != nil
}

func (rp *readPlanner) onMapReply(rd *pendingRead, o *op, res meta.Result, err error) {
	m, ok := res.(*meta.MapResult)
	if err == nil && !ok {
		err = errs.E("read", errs.Corrupt, "wrong kind of result", nil)
	}
	if err != nil || rd.req.done {
		rp.finishRead(rd, nil, err)
		return
	}
	attr := rp.c.wb.withLocalWrites(m.Attr)
	if m.Attr.DataVersion < rp.requiredMapVersion(rd.file) || rd.logSeq < rd.file.unversionedSeq {
		// The map predates a change by this client that has completed since.
		// Overlaying newer data on it would show content that never existed.
		if rd.staleMaps++; rd.staleMaps > maxStaleMaps {
			rp.finishRead(rd, nil, errs.E("read", errs.Corrupt,
				"map of a file stays older than what was written to it", nil))
			return
		}
		rp.requestMap(rd)
		return
	}
	rd.cacheable = rd.cacheable && rp.mapIsCacheable(rd, o)
	whole := rd.whole
	rd.whole = false
	if rd.cacheable {
		rp.cacheMap(rd.file.ino, m, rd.from, rd.file.truncatedAt(m.Attr.DataVersion))
	}
	end := min(rd.end, max(rp.sizeWithOverlay(rd.file, &m.Attr), rd.pos))
	upTo := min(end, m.Covered)
	if rd.end <= rd.pos || end <= m.Covered {
		upTo = end
	} else if upTo <= rd.pos && whole {
		rp.requestMap(rd) // the map covered only the beginning of a large file
		return
	} else if upTo <= rd.pos {
		rp.finishRead(rd, nil, errs.E("read", errs.Corrupt, "map of a file makes no progress", nil))
		return
	}
	server, err := rd.file.serverPieces(m, rd.pos, upTo)
	if err != nil {
		rp.finishRead(rd, nil, err)
		return
	}
	if len(rd.pieces) == 0 {
		rd.first = attr
	}
	if rd.args.BeforeWrite { // a change between two maps must fail the write
		attr = rd.first
	}
	rd.pieces = append(rd.pieces, rp.overlay(rd.file, m.Attr.DataVersion, server, rd.pos, upTo)...)
	rd.pos = upTo
	if rd.pos < end {
		rp.requestMap(rd)
		return
	}
	keep := rp.c.cachesForever() || rd.cacheable && rp.c.leases.mayKeepPages(rp.c.leases.nodeOf(rd.file.ino))
	if !keep && attr.Nlink > 0 && rp.retryWithLease(rd) { // an unlinked file gets no new lease
		return
	}
	rp.finishRead(rd, &FilePlan{Attr: attr, Off: rd.args.Off, Pieces: mergePieces(rd.pieces), Keep: keep}, nil)
}

// maxLeaseTries bounds how often a read into the page cache tries to get a
// lease.
const maxLeaseTries = 16

// retryWithLease restarts a read whose pages no lease would cover, after
// requesting one. Until C6 drops such pages, a mapping could load stale bytes
// from them after another mount's write has returned. No retry is needed during
// a recall: nothing changes before the Ack, which waits for the pages to be
// invalidated (see notePagesRead).
func (rp *readPlanner) retryWithLease(rd *pendingRead) bool {
	r := rd.req
	if rp.c.cfg.NoLeases || rd.args.Direct || r.leaseTries >= maxLeaseTries || rp.c.leases.hasPendingRecall(rd.file.ino) {
		return false
	}
	r.leaseTries++
	rp.releaseFile(rd.file)
	again := func() { rp.planRead(r, rd.args) }
	rp.c.leases.acquire(r, []meta.Grant{{Ino: rd.args.Ino, Kind: meta.LeaseRead}}, func(error) {
		if rp.c.slicer.find(rd.args.Ino) == nil || rp.c.leases.usableLeaseOf(rd.args.Ino) > meta.LeaseNone {
			again()
			return
		}
		// A writer is waiting for the other readers, which more requests would slow down.
		rp.c.slicer.pause(again)
	})
	return true
}

// requiredMapVersion returns the oldest data version that a map may have. Under
// a write lease that is the version before the oldest record in flight, because
// those records are overlaid. Otherwise the map must include all of this
// client's changes, because other mounts may have written after them.
func (rp *readPlanner) requiredMapVersion(f *file) uint64 {
	if !rp.c.leases.isAuthoritative(f.ino) {
		return max(f.minMapVersion, f.loggedVersion)
	}
	at := rp.c.leases.nodeOf(f.ino).attr.DataVersion
	if f.loggedParts > 0 {
		at = min(at, f.parts[0].version-1)
	}
	for _, x := range f.truncations {
		at = min(at, x.version-1)
	}
	return at
}

// truncatedAt returns the offset from which a map of this version is void,
// because of later truncations in the log. Data written after those is
// overlaid.
func (f *file) truncatedAt(version uint64) uint64 {
	at := meta.MaxSize
	for _, x := range f.truncations {
		if version < x.version {
			at = min(at, x.size)
		}
	}
	return at
}

// serverPieces is serverPieces for a map that may be older than truncations
// in the log.
func (f *file) serverPieces(m *meta.MapResult, lo, hi uint64) ([]Piece, error) {
	to := max(min(hi, f.truncatedAt(m.Attr.DataVersion)), lo)
	out, err := serverPieces(m, lo, to)
	return appendHole(out, hi-to), err
}

// sizeWithOverlay returns the size of the file for a map with attributes a and
// the local data on top. Newer cached attributes are used only if all newer
// changes are local, because the size must match the map.
func (rp *readPlanner) sizeWithOverlay(f *file, a *meta.Attr) uint64 {
	if rp.c.leases.isAuthoritative(f.ino) {
		return rp.c.leases.nodeOf(f.ino).attr.Size
	}
	return max(a.Size, f.dirty.end())
}

func (rp *readPlanner) finishRead(rd *pendingRead, plan *FilePlan, err error) {
	f := rd.file
	if err != nil {
		rp.c.answer(rd.req, nil, err)
	} else if !rd.req.done {
		rp.c.answer(rd.req, plan, nil)
	}
	rp.releaseFile(f)
}

// releaseFile ends a read's use of the file's state.
func (rp *readPlanner) releaseFile(f *file) {
	f.reads--
	rp.c.wb.removeIfUnused(f)
}

// serverPieces turns the map of [lo, hi) into pieces without gaps.
func serverPieces(m *meta.MapResult, lo, hi uint64) ([]Piece, error) {
	ranges, err := extentmap.FromReply(m, lo, hi)
	return piecesOf(ranges), err
}

// appendHole appends n zero bytes.
func appendHole(out []Piece, n uint64) []Piece {
	if n == 0 {
		return out
	}
	return append(out, Piece{Len: uint32(n)})
}

// overlay puts the file's unpublished data on top of the server's pieces for
// [lo, hi). A part is skipped if the map's version includes it, because the map
// then has that part or later writes by other mounts.
func (rp *readPlanner) overlay(f *file, version uint64, server []Piece, lo, hi uint64) []Piece {
	if lo >= hi {
		return nil
	}
	if len(f.parts)+len(f.serverWrites) == 0 && f.dirty.bytes == 0 {
		return server
	}
	local := dirtySet{chunk: ^uint64(0), fill: make(map[uint64]int), view: true}
	paint := func(off uint64, data []byte) {
		a, b := max(off, lo), min(off+uint64(len(data)), hi)
		if a < b {
			local.put(a, data[a-off:b-off], 0)
		}
	}
	for _, p := range f.parts {
		if p.version != 0 && version >= p.version {
			continue
		}
		for _, s := range p.visible {
			paint(s.off, s.data)
		}
	}
	f.dirty.scan(lo, hi, paint)
	for _, a := range f.serverWrites {
		if a.req.deferred {
			paint(a.data.Off, a.data.Data)
		}
	}

	var out []Piece
	pos := lo
	server = slices.Clone(server)
	local.segs.Scan(func(off uint64, s *segment) bool {
		out = cutPieces(out, &server, uint32(off-pos), true)
		cutPieces(nil, &server, uint32(len(s.data)), false)
		out = append(out, Piece{Len: uint32(len(s.data)), Data: slices.Clone(s.data)}) // a plan may outlive the buffer
		pos = s.end()
		return true
	})
	return cutPieces(out, &server, uint32(hi-pos), true)
}

// cutPieces takes n bytes off the front of src and appends them to out if keep.
func cutPieces(out []Piece, src *[]Piece, n uint32, keep bool) []Piece {
	for n > 0 {
		p := &(*src)[0]
		m := min(n, p.Len)
		if keep {
			q := *p
			q.Len = m
			if q.Data != nil {
				q.Data = q.Data[:m:m]
			}
			out = append(out, q)
		}
		n -= m
		if m == p.Len {
			*src = (*src)[1:]
			continue
		}
		p.Len -= m
		p.BlockOff += m
		if p.Data != nil {
			p.Data = p.Data[m:]
		} else if p.Block == nil {
			p.BlockOff = 0
		}
	}
	return out
}

// mergePieces merges neighbouring holes and neighbouring ranges of one block.
func mergePieces(in []Piece) []Piece {
	out := in[:0]
	for _, p := range in {
		if n := len(out); n > 0 && p.Data == nil && out[n-1].Data == nil {
			q := &out[n-1]
			sameHole := p.Block == nil && q.Block == nil
			sameBlock := p.Block != nil && q.Block != nil && p.Block.ID == q.Block.ID && q.BlockOff+q.Len == p.BlockOff
			if sameHole || sameBlock {
				q.Len += p.Len
				continue
			}
		}
		out = append(out, p)
	}
	return out
}
