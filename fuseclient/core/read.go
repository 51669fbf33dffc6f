package core

import (
	"slices"

	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// mapLimit bounds the extents asked for in one ReadMap; the rest is asked for again.
const mapLimit = 1024

// wholeFile bounds the size, in full blocks, of files whose whole map is asked
// for, to be kept.
const wholeFile = mapLimit

// readPlanner answers a read with the places of its bytes.
type readPlanner struct {
	c        *Client
	maps     *extentmap.Cache
	lastMiss meta.Ino // the last file whose map had to be asked for
}

// reading is a ReadFile under way.
type reading struct {
	req    *request
	file   *file
	pos    uint64 // planned up to here
	end    uint64 // of the request
	pieces []Piece
	ask    ReadFile // as it was asked for

	whole bool   // the map of the whole file was asked for
	from  uint64 // offset that the map was asked from
	held  bool   // a lease was held when it was
	log   uint64 // the last seq of the log then
	drops uint64 // file.drops then
	keep  bool   // all maps so far may be kept
	asked int
}

// maxAsks bounds how often a map that is too old is asked for again.
const maxAsks = 1000

func (rp *readPlanner) readFile(r *request, o ReadFile) {
	if o.Off > meta.MaxSize {
		o.Off = meta.MaxSize
	}
	if o.Fresh {
		rp.dropMap(o.Ino)
	}
	f, ok := rp.c.wb.files.Get(o.Ino)
	if ok && f.mapped && f.handles > 0 && rp.c.leases.leaseOf(o.Ino) != meta.LeaseWrite && !rp.c.leases.recalled(o.Ino) {
		// Pages read may be dirtied without a word (rule C8).
		rp.c.leases.acquire(r, []meta.Grant{{Ino: o.Ino, Kind: meta.LeaseWrite}}, func(error) { rp.readLeased(r, o) })
		return
	}
	rp.readLeased(r, o)
}

// recalled reports whether a recall of the inode is being answered: what is
// read meanwhile must not wait for what waits for its answer.
func (lt *leases) recalled(ino meta.Ino) bool {
	n := lt.nodeOf(ino)
	return n != nil && n.recalls > 0
}

// readLeased reads by the map that is kept, or asks for one. A file that only
// the log knows is no use asking for.
func (rp *readPlanner) readLeased(r *request, o ReadFile) {
	if r.done || rp.readKept(r, o) {
		return
	}
	if m := rp.maps.Get(o.Ino); m != nil && m.Born > rp.c.log.durable() {
		rp.c.log.after(m.Born, r, func(err error) {
			if err != nil {
				rp.c.answer(r, nil, err)
			} else if !r.done {
				rp.readServer(r, o)
			}
		})
		return
	}
	if rp.waitAhead(o.Ino, func() { rp.readLeased(r, o) }) {
		return
	}
	rp.readServer(r, o)
}

// readKept answers a read without the servers, if a lease and a map are held.
func (rp *readPlanner) readKept(r *request, o ReadFile) bool {
	m := rp.maps.Get(o.Ino)
	n := rp.c.leases.nodeOf(o.Ino)
	if m == nil || !rp.c.leases.readable(n) || !n.attrOK {
		return false
	}
	end := min(o.Off+uint64(o.Len), n.attr.Size)
	pos := min(o.Off, end)
	ranges, ok := m.Lookup(pos, end)
	if !ok {
		return false
	}
	rp.c.leases.touchNode(n)
	pieces := piecesOf(ranges)
	if f, ok := rp.c.wb.files.Get(o.Ino); ok {
		pieces = rp.overlay(f, m.Version, pieces, pos, end)
	}
	rp.c.answer(r, &FilePlan{Attr: n.attr, Pieces: join(pieces), Keep: rp.c.leases.keeps(n), Cached: !o.Fresh}, nil)
	return true
}

// keeps reports whether the kernel may keep pages of an inode.
func (lt *leases) keeps(n *node) bool {
	return n != nil && n.recalls == 0 && lt.leaseNow(n) >= meta.LeaseRead || lt.c.broken("keep-after-recall")
}

func (rp *readPlanner) readServer(r *request, o ReadFile) {
	f := rp.c.wb.fileOf(o.Ino)
	f.reads++
	rd := &reading{req: r, ask: o, file: f, pos: o.Off, end: o.Off + uint64(o.Len), keep: true}
	rd.whole = rp.mayKeep(o)
	rp.askMap(rd)
	if rd.whole {
		rp.mapsAhead(o.Ino)
	}
}

// mayKeep reports whether the map is worth asking for from the start of the file.
func (rp *readPlanner) mayKeep(o ReadFile) bool {
	if rp.maps.Has(o.Ino) {
		return false
	}
	if n := rp.c.leases.nodeOf(o.Ino); n != nil && n.attrOK {
		return n.attr.Size <= wholeFile*uint64(rp.c.cfg.BlockSize)
	}
	return o.Off == 0
}

func (rp *readPlanner) askMap(rd *reading) {
	body := &meta.ReadMap{Ino: rd.file.ino, Off: rd.pos, Len: rd.end - rd.pos, Limit: mapLimit}
	if rd.whole {
		body.Off, body.Len, body.Limit = 0, meta.MaxSize, mapExtents
		if n := rp.c.leases.nodeOf(rd.file.ino); n != nil && n.attrOK {
			body.Limit = uint32(min(max(n.attr.Size/mapStride, mapExtents), mapLimit))
		}
	} else if rd.keep && rd.pos == rd.ask.Off && rp.c.leases.leaseOf(rd.file.ino) >= meta.LeaseRead {
		// Enough extents for this read if each is a page, and more of the file if not.
		body.Len, body.Limit = meta.MaxSize-rd.pos, uint32(min(mapAhead+body.Len/4096, mapLimit))
	}
	rd.from = body.Off
	o := &op{body: body, forReq: true}
	if !rp.c.leases.own(rd.file.ino) {
		// Under a write lease what the servers lack lies over their map.
		o.after = rp.c.wb.lastChangeSeq(rd.file.ino)
		rp.c.log.want = max(rp.c.log.want, o.after)
	}
	rd.held, rd.drops, rd.log = rp.c.leases.leaseOf(rd.file.ino) >= meta.LeaseRead, rd.file.drops, rp.c.log.last
	o.done = func(res meta.Result, err error) {
		rp.c.cache.learnRead(o, res, err)
		rp.mapped(rd, o, res, err)
	}
	o.withdrawn = func() { rp.readEnded(rd, nil, nil) }
	rd.req.op = o
	rp.c.ops.submit(o)
}

// current reports whether what the answer to a read's question says still
// holds, and will until a recall.
func (rp *readPlanner) current(rd *reading, o *op) bool {
	if rp.c.leases.leaseOf(rd.file.ino) < meta.LeaseRead {
		return false
	}
	return rd.held && rd.drops == rd.file.drops || rp.c.leases.grantOf(o, rd.file.ino) != nil
}

func (rp *readPlanner) mapped(rd *reading, o *op, res meta.Result, err error) {
	m, ok := res.(*meta.MapResult)
	if err == nil && !ok {
		err = errs.E("read", errs.Corrupt, "wrong kind of result", nil)
	}
	if err != nil || rd.req.done {
		rp.readEnded(rd, nil, err)
		return
	}
	attr := rp.c.wb.merged(m.Attr)
	if m.Attr.DataVersion < rp.fenceOf(rd.file) || rd.log < rd.file.blind {
		// Older than an own change that was answered meanwhile: with own newer
		// data over it, it would show what never was.
		if rd.asked++; rd.asked > maxAsks {
			rp.readEnded(rd, nil, errs.E("read", errs.Corrupt, "map of a file stays older than what was written to it", nil))
			return
		}
		rp.askMap(rd)
		return
	}
	rd.keep = rd.keep && rp.current(rd, o)
	whole := rd.whole
	rd.whole = false
	if rd.keep {
		rp.keepMap(rd.file.ino, m, rd.from, rd.file.cutAt(m.Attr.DataVersion))
	}
	end := min(rd.end, max(rp.endOver(rd.file, &m.Attr), rd.pos))
	upTo := min(end, m.Covered)
	if rd.end <= rd.pos || end <= m.Covered {
		upTo = end
	} else if upTo <= rd.pos && whole {
		rp.askMap(rd) // the beginning of a large file
		return
	} else if upTo <= rd.pos {
		rp.readEnded(rd, nil, errs.E("read", errs.Corrupt, "map of a file makes no progress", nil))
		return
	}
	server, err := rd.file.serverPieces(m, rd.pos, upTo)
	if err != nil {
		rp.readEnded(rd, nil, err)
		return
	}
	rd.pieces = append(rd.pieces, rp.overlay(rd.file, m.Attr.DataVersion, server, rd.pos, upTo)...)
	rd.pos = upTo
	if rd.pos < end {
		rp.askMap(rd)
		return
	}
	keep := rd.keep && rp.c.leases.keeps(rp.c.leases.nodeOf(rd.file.ino))
	if !keep && attr.Nlink > 0 && rp.readAgain(rd) { // nobody gets a lease on a dying file
		return
	}
	rp.readEnded(rd, &FilePlan{Attr: attr, Pieces: join(rd.pieces), Keep: keep}, nil)
}

// leaseTries bounds how often a read that fills pages tries to get a lease.
const leaseTries = 16

// readAgain puts a read off whose pages nothing would cover. Until the kernel is
// told to forget them they can be loaded through a mapping, after a write
// elsewhere has returned (C6 comes too late for that): so they are asked for
// together with a lease. Not while a recall is being answered: then nothing
// changes elsewhere before our Ack, which waits for the pages to go.
func (rp *readPlanner) readAgain(rd *reading) bool {
	r := rd.req
	if rp.c.cfg.NoLeases || rd.ask.Direct || r.leaseTries >= leaseTries || rp.c.leases.recalled(rd.file.ino) {
		return false
	}
	r.leaseTries++
	rp.readLeft(rd.file)
	rp.c.leases.acquire(r, []meta.Grant{{Ino: rd.ask.Ino, Kind: meta.LeaseRead}}, func(error) { rp.readLeased(r, rd.ask) })
	return true
}

// fenceOf is the version of content that a map must have at least. Under a
// write lease that is the last one before what lies over it: all records on
// their way. Otherwise nothing may be missing, for others may have written
// since.
func (rp *readPlanner) fenceOf(f *file) uint64 {
	if !rp.c.leases.own(f.ino) {
		return max(f.fence, f.newest)
	}
	at := rp.c.leases.nodeOf(f.ino).attr.DataVersion
	if f.placed > 0 {
		at = min(at, f.parts[0].version-1)
	}
	for _, x := range f.cuts {
		at = min(at, x.version-1)
	}
	return at
}

// own reports whether all that is newer about a file than what the servers say
// is known here.
func (lt *leases) own(ino meta.Ino) bool {
	n := lt.nodeOf(ino)
	return n != nil && n.lease == meta.LeaseWrite && n.attrOK
}

// cutAt is where content of a map of that version ends because of truncations
// in the log that it does not know. What came after these lies over it.
func (f *file) cutAt(version uint64) uint64 {
	at := meta.MaxSize
	for _, x := range f.cuts {
		if version < x.version {
			at = min(at, x.size)
		}
	}
	return at
}

// serverPieces is serverPieces for a map that may be older than truncations
// in the log.
func (f *file) serverPieces(m *meta.MapResult, lo, hi uint64) ([]Piece, error) {
	to := max(min(hi, f.cutAt(m.Attr.DataVersion)), lo)
	out, err := serverPieces(m, lo, to)
	return hole(out, hi-to), err
}

// endOver returns the end of file as a map with the server's attributes a and
// own data over it has it. Newer attributes do not count, unless all that is
// newer is own: the map must agree.
func (rp *readPlanner) endOver(f *file, a *meta.Attr) uint64 {
	if rp.c.leases.own(f.ino) {
		return rp.c.leases.nodeOf(f.ino).attr.Size
	}
	return max(a.Size, f.dirty.end())
}

func (rp *readPlanner) readEnded(rd *reading, plan *FilePlan, err error) {
	f := rd.file
	if err != nil {
		rp.c.answer(rd.req, nil, err)
	} else if !rd.req.done {
		rp.c.answer(rd.req, plan, nil)
	}
	rp.readLeft(f)
}

// readLeft ends the part of a read that others have to know of.
func (rp *readPlanner) readLeft(f *file) {
	f.reads--
	rp.c.wb.reap(f)
}

// serverPieces turns the map of [lo, hi) into pieces without gaps.
func serverPieces(m *meta.MapResult, lo, hi uint64) ([]Piece, error) {
	ranges, err := extentmap.FromReply(m, lo, hi)
	return piecesOf(ranges), err
}

// hole appends n zero bytes.
func hole(out []Piece, n uint64) []Piece {
	if n == 0 {
		return out
	}
	return append(out, Piece{Len: uint32(n)})
}

// overlay lays the file's own data over what the server said of [lo, hi). A
// part that was published meanwhile counts only if the map is older: else
// the map has it, or what others wrote after it.
func (rp *readPlanner) overlay(f *file, version uint64, server []Piece, lo, hi uint64) []Piece {
	if lo >= hi {
		return nil
	}
	if len(f.parts)+len(f.appends) == 0 && f.dirty.bytes == 0 {
		return server
	}
	own := dirtySet{chunk: ^uint64(0), fill: make(map[uint64]int), view: true}
	paint := func(off uint64, data []byte) {
		a, b := max(off, lo), min(off+uint64(len(data)), hi)
		if a < b {
			own.put(a, data[a-off:b-off], 0)
		}
	}
	for _, p := range f.parts {
		if p.version != 0 && version >= p.version {
			continue
		}
		for _, s := range p.view {
			paint(s.off, s.data)
		}
	}
	f.dirty.scan(lo, hi, paint)
	for _, a := range f.appends {
		if a.req.quiet {
			paint(a.data.Off, a.data.Data)
		}
	}

	var out []Piece
	pos := lo
	server = slices.Clone(server)
	own.segs.Scan(func(off uint64, s *segment) bool {
		out = cutPieces(out, &server, uint32(off-pos), true)
		cutPieces(nil, &server, uint32(len(s.data)), false)
		out = append(out, Piece{Len: uint32(len(s.data)), Data: s.data})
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

// join merges neighbouring holes and neighbouring ranges of one block.
func join(in []Piece) []Piece {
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
