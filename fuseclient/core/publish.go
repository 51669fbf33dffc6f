package core

import (
	"container/list"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Bounds of one publication. A Write with its data stays well below half a
// Raft entry.
const (
	partExtents = 128       // ranges in one part
	partInline  = 96 << 10  // inline bytes in one part; more go into blocks
	writeInline = 192 << 10 // inline bytes in one Write
	partCost    = 256

	// Ranges up to this travel inline when nobody waits for them: a block costs
	// the metadata servers less. Config.Inline is for the others.
	lazyInline = 4 << 10
)

// span is one range of a file inside a part.
type span struct {
	off  uint64
	data []byte
	at   uint32 // in the part's block
}

func (s span) end() uint64 { return s.off + uint64(len(s.data)) }

// part is data taken for publication: one block, or some inline ranges. Parts
// of a file are published in order; parts taken together are published in one
// Write if it holds them, so that what others see is a prefix of the writes.
type part struct {
	f     *file
	no    uint64
	spans []span
	view  []span // what reads see: spans, less what was truncated since
	bytes int
	cost  int
	cred  meta.Cred
	kill  bool
	last  bool // of those taken together
	put   *put // its block, nil if inline
	ready bool // may be written: inline, or the block is durable
	// version of the file's content after publication.
	version uint64

	newest uint64  // number of the newest write taken with it: under a lease its stamp
	rec    *record // its place in the log, once it has one
	size   uint64  // of the file, by the log before this part
	sized  bool    // size was known then
	taken  Time
	elem   *list.Element // in buffers.queue
}

func (p *part) end() (e uint64) {
	for _, s := range p.spans {
		e = max(e, s.end())
	}
	return e
}

// takeAll starts the publication of everything buffered for the file.
func (wb *writeBack) takeAll(f *file) { wb.takeRanges(f, lazyInline) }

// takeWanted is takeAll for data that somebody waits for: more of it travels
// inline, which saves the sync of a block before that of the log.
func (wb *writeBack) takeWanted(f *file) { wb.takeRanges(f, wb.c.cfg.Inline) }

func (wb *writeBack) takeRanges(f *file, inline int) {
	if f.dirty.bytes == 0 {
		return
	}
	before := f.dirty.cost()
	wb.take(f, f.dirty.takeAll(), before, inline)
}

// takeChunk starts the publication of a chunk that is complete.
func (wb *writeBack) takeChunk(f *file, off uint64) {
	before := f.dirty.cost()
	wb.take(f, f.dirty.takeChunk(off), before, lazyInline)
}

func (wb *writeBack) take(f *file, segs []*segment, before, inline int) {
	for _, p := range wb.detach(f, segs, before, inline) {
		if p.put != nil {
			wb.putParts(p.put)
		}
	}
	wb.advance(f)
}

// detach makes parts of segments that left the buffer, of which the file had
// the cost before. Ranges up to inline bytes are no blocks.
func (wb *writeBack) detach(f *file, segs []*segment, before, inline int) []*part {
	wb.buf.untaken -= before - f.dirty.cost()
	wb.buf.held -= before - f.dirty.cost()
	newest := uint64(0)
	for _, s := range segs {
		newest = max(newest, s.last)
	}
	parts := pack(segs, wb.c.cfg.BlockSize, inline)
	for i, p := range parts {
		f.taken++
		p.f, p.no, p.cred, p.kill = f, f.taken, f.cred, f.kill
		p.newest, p.taken = newest, wb.c.now
		p.last = i == len(parts)-1
		p.cost = p.bytes + partCost + segmentCost*len(p.spans)
		wb.buf.held += p.cost
		wb.buf.parts++
		p.elem = wb.buf.queue.PushBack(p)
	}
	f.parts = append(f.parts, parts...)
	if f.dirty.bytes == 0 {
		f.kill = false
		wb.buf.aged.Remove(f.aged)
		f.aged = nil
	}
	return parts
}

// run is a contiguous range of segments within one chunk.
type run struct {
	segs []*segment
	n    int
}

func runs(segs []*segment, chunk uint64) (out []run) {
	for i, s := range segs {
		if i > 0 && segs[i-1].end() == s.off && s.off%chunk != 0 {
			r := &out[len(out)-1]
			r.segs = append(r.segs, s)
			r.n += len(s.data)
			continue
		}
		out = append(out, run{segs: segs[i : i+1 : i+1], n: len(s.data)})
	}
	return out
}

// pack distributes segments (ascending) over parts. Ranges up to maxInline
// bytes travel inline unless they are too many; the others share blocks.
func pack(segs []*segment, blockSize, maxInline int) (parts []*part) {
	all := runs(segs, uint64(blockSize))
	short := 0
	for _, r := range all {
		if r.n <= maxInline {
			short += r.n
		}
	}
	var inline, block *part
	for _, r := range all {
		p := &block
		if r.n <= maxInline && short <= partInline {
			p = &inline
		}
		if *p == nil || len((*p).spans) == partExtents || p == &block && (*p).bytes+r.n > blockSize {
			*p = &part{ready: p == &inline}
			if p == &block {
				(*p).put = &put{parts: []*part{*p}}
			}
			parts = append(parts, *p)
		}
		(*p).spans = append((*p).spans, span{off: r.segs[0].off, data: r.join(), at: uint32((*p).bytes)})
		(*p).bytes += r.n
	}
	for _, p := range parts {
		if p.put != nil {
			p.build()
		}
		p.view = p.spans
	}
	return parts
}

// join returns the bytes of a run, copied only if they are not adjacent in memory.
func (r run) join() []byte {
	if len(r.segs) == 1 {
		return r.segs[0].data
	}
	if whole := r.segs[0].memory; cap(whole) >= r.n {
		whole = whole[:r.n:r.n]
		rest := whole
		for _, s := range r.segs {
			if &s.data[0] != &rest[0] {
				break
			}
			rest = rest[len(s.data):]
		}
		if len(rest) == 0 {
			return whole
		}
	}
	out := make([]byte, 0, r.n)
	for _, s := range r.segs {
		out = append(out, s.data...)
	}
	return out
}

// build makes the content of a part's block.
func (p *part) build() {
	if len(p.spans) == 1 {
		p.put.data = p.spans[0].data
		return
	}
	buf := make([]byte, 0, p.bytes)
	for i := range p.spans {
		s := &p.spans[i]
		buf = append(buf, s.data...)
		s.data = buf[s.at : int(s.at)+len(s.data) : int(s.at)+len(s.data)]
	}
	p.put.data = buf
}

// putParts stores a block; the parts in it are ready when it is durable.
func (wb *writeBack) putParts(b *put) {
	b.done = func(err error) {
		parts := slices.Clone(b.parts)
		for _, p := range parts {
			p.ready = err == nil
			switch i := slices.Index(p.f.parts, p); {
			case p.ready || i < 0: // stored, or rolled back with an earlier part
			default:
				wb.rollBack(p.f, i, err)
			}
		}
		for _, p := range parts {
			wb.advance(p.f)
			wb.reap(p.f)
		}
	}
	wb.enqueuePut(b)
}

// advance publishes what of a file is ready, and answers who waited.
func (wb *writeBack) advance(f *file) {
	wb.complete(f)
	wb.placeReady(f)
	wb.wakeWaiters(f)
}

// fit returns how many parts the next Write holds: as many whole groups as fit
// (and, if so wanted, are ready); a group that fits no Write goes in pieces.
func (f *file) fit(ready bool) int {
	n, whole, extents, inline := 0, 0, 0, 0
	for _, p := range f.parts[f.placed:] {
		extents += len(p.spans)
		if p.put == nil {
			inline += p.bytes
		}
		if extents > meta.MaxExtents || inline > writeInline || f.overlaps(n, p) {
			break
		}
		if ready && !p.ready {
			return whole
		}
		n++
		if p.last {
			whole = n
		}
	}
	if whole > 0 {
		return whole
	}
	return n
}

// overlaps reports whether p covers bytes of one of the n parts before it: one
// Write must not name a byte twice. Parts taken together never do.
func (f *file) overlaps(n int, p *part) bool {
	for _, q := range f.parts[f.placed : f.placed+n] {
		for _, a := range q.spans {
			for _, b := range p.spans {
				if a.off < b.end() && b.off < a.end() {
					return true
				}
			}
		}
	}
	return false
}

// extents appends what the part brings to a Write.
func (p *part) extents(list []meta.Extent) []meta.Extent {
	for _, s := range p.spans {
		e := meta.Extent{Off: s.off, Len: uint32(len(s.data))}
		if p.put == nil {
			e.Kind, e.Inline = meta.ExtentInline, s.data
		} else {
			e.Kind, e.Block, e.BlockOff = meta.ExtentBlock, p.put.fact.ID, s.at
		}
		list = append(list, e)
	}
	return list
}

// lose drops n parts of a file from the given one on and remembers why.
func (wb *writeBack) lose(f *file, from, n int, err error) {
	if e := wb.recordLoss(f, err); e != nil {
		for _, w := range f.waiters {
			if w.no >= f.parts[from].no && w.err == nil {
				w.err = e
			}
		}
	}
	lost := slices.Clone(f.parts[from : from+n])
	wb.removeParts(f, from, n)
	for _, p := range lost {
		wb.leavePut(p)
	}
}

// recordLoss remembers why data of a file was lost. Without handles, data of a file
// that is gone has nobody to miss it.
func (wb *writeBack) recordLoss(f *file, err error) *errs.Error {
	k := errs.KindOf(err)
	if f.handles == 0 && (k == errs.Stale || k == errs.NotExist) {
		return nil
	}
	e := errs.E("publish", k, "buffered data could not be written", err)
	f.failed, wb.c.journal.failures = e, true
	if !f.nobodys() {
		wb.losses.add(1, e)
	}
	if f.handles == 0 {
		wb.closedLoss(f, e)
	}
	if wb.c.shutdown != nil && wb.c.stopErr == nil {
		wb.c.stopErr = e
	}
	wb.c.say(wb.c.ses.state(), e, fmt.Sprintf("buffered data could not be written (inode %d)", f.ino))
	return e
}

// leavePut takes a part that is given up out of its block, and gives the
// block up if nothing else is in it.
func (wb *writeBack) leavePut(p *part) {
	if b := p.put; b != nil {
		if b.parts = slices.DeleteFunc(b.parts, func(q *part) bool { return q == p }); len(b.parts) == 0 {
			wb.forgetPut(b)
		}
	}
}

// leave ends the life of the first n parts, published. Reads in flight whose maps are
// older ask again.
func (wb *writeBack) leave(f *file, n int) {
	f.fence = max(f.fence, f.parts[n-1].version)
	wb.removeParts(f, 0, n)
}

// removeParts takes n parts off the list and their cost off the account.
func (wb *writeBack) removeParts(f *file, from, n int) {
	for _, p := range f.parts[from : from+n] {
		wb.buf.held -= p.cost
		wb.buf.parts--
		wb.buf.queue.Remove(p.elem)
	}
	f.placed -= max(0, min(f.placed, from+n)-from)
	if from > 0 && f.parts[from+n-1].last {
		f.parts[from-1].last = true // its group ends here now, if it did not before
	}
	f.parts = slices.Concat(f.parts[:from], f.parts[from+n:])
}

// gone returns the number up to which all parts are published or lost.
func (f *file) gone() uint64 {
	if len(f.parts) > 0 {
		return f.parts[0].no - 1
	}
	return f.taken
}

// wakeWaiters answers those who waited for parts that are done.
func (wb *writeBack) wakeWaiters(f *file) {
	for len(f.waiters) > 0 && f.waiters[0].no <= f.gone() {
		w := shift(&f.waiters)
		w.fn(w.err)
	}
}

// dropData forgets all unpublished data of a file because its session ended,
// and reports whether there was any.
func (wb *writeBack) dropData(f *file, err *errs.Error) bool {
	wb.takeAllSilently(f)
	f.newest, f.blind, f.recorded = 0, 0, 0
	n := len(f.parts)
	if n > 0 {
		for _, w := range f.waiters {
			w.err = err
		}
		wb.removeParts(f, 0, n)
		if f.handles > 0 {
			f.lost = err
		} else {
			wb.closedLoss(f, err)
		}
	}
	wb.wakeWaiters(f)
	return n > 0
}

// closedLoss remembers that data was lost of a file which nobody has open, as long as
// the kernel knows it.
func (wb *writeBack) closedLoss(f *file, err *errs.Error) {
	if p, ok := wb.c.pins.table.Get(f.ino); ok && p.kernel > 0 && !f.dead {
		f.untold = err
	}
}

// takeAllSilently turns buffered data into one part that is never published,
// so that it is dropped like the others.
func (wb *writeBack) takeAllSilently(f *file) {
	if f.dirty.bytes == 0 {
		return
	}
	wb.emptied(f, f.dirty.cost(), func() { f.dirty.takeAll() })
	f.taken++
	wb.buf.parts++
	p := &part{f: f, no: f.taken}
	p.elem = wb.buf.queue.PushBack(p)
	f.parts = append(f.parts, p)
	f.kill = false
}

// emptied books what remove takes out of the buffer of a file, of which cost
// was there before.
func (wb *writeBack) emptied(f *file, cost int, remove func()) {
	remove()
	wb.buf.held -= cost - f.dirty.cost()
	wb.buf.untaken -= cost - f.dirty.cost()
	if f.dirty.bytes == 0 && f.aged != nil {
		wb.buf.aged.Remove(f.aged)
		f.aged = nil
	}
}
