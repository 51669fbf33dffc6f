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

	// ownBlock is the length from which a range gets a block of its own, because
	// copying it next to others would cost more.
	ownBlock = 1 << 20

	// lazyInline is the longest range that is sent inline if no caller waits
	// for it. Above it a block costs the metadata servers less. Config.Inline
	// applies when a caller waits.
	lazyInline = 4 << 10

	// InlineFile is the largest file that never needs a block.
	InlineFile = lazyInline
)

// span is one range of a file inside a part.
type span struct {
	off      uint64
	data     []byte
	blockOff uint32 // offset in the part's block
}

func (s span) end() uint64 { return s.off + uint64(len(s.data)) }

// part is a unit of data being published: one block, or several inline ranges.
// The parts of a file are published in order. Parts that left the dirty set
// together form a group, which is published in one Write if it fits, so that
// other mounts see a prefix of the writes.
type part struct {
	f         *file
	number    uint64
	spans     []span
	visible   []span // what reads see: spans, minus later truncations
	bytes     int
	cost      int
	cred      meta.Cred
	killPriv  bool
	endsGroup bool    // last part of its group
	upload    *upload // its block, or nil if inline
	ready     bool    // inline, or its block is durable
	// version is the file's data version after this part is published.
	version uint64

	newest     uint64  // number (and time) of the newest write in its group
	rec        *record // its log record, once it has one
	sizeBefore uint64  // file size according to the log before this part
	sizeKnown  bool    // sizeBefore is valid
	takenAt    Time
	elem       *list.Element // in buffers.queue
}

func (p *part) end() (e uint64) {
	for _, s := range p.spans {
		e = max(e, s.end())
	}
	return e
}

// startPublish starts to publish all dirty data of a file.
func (wb *writeBack) startPublish(f *file) { wb.publishDirty(f, lazyInline) }

// startUrgentPublish is startPublish for data that a caller waits for. More of
// it is sent inline, which avoids syncing a block before the log.
func (wb *writeBack) startUrgentPublish(f *file) { wb.publishDirty(f, wb.c.cfg.Inline) }

func (wb *writeBack) publishDirty(f *file, inline int) {
	if f.dirty.bytes == 0 {
		return
	}
	before := f.dirty.cost()
	wb.publishSegments(f, f.dirty.takeAll(), before, inline)
}

// publishChunk starts to publish a full chunk.
func (wb *writeBack) publishChunk(f *file, off uint64) {
	before := f.dirty.cost()
	wb.publishSegments(f, f.dirty.takeChunk(off), before, lazyInline)
}

func (wb *writeBack) publishSegments(f *file, segs []*segment, before, inline int) {
	wb.uploadEach(wb.makeParts(f, segs, before, inline))
	wb.advance(f)
}

// uploadEach stores the blocks of parts that share none.
func (wb *writeBack) uploadEach(parts []*part) {
	for _, p := range parts {
		if p.upload != nil {
			wb.uploadParts(p.upload)
		}
	}
}

// makeParts turns segments that were removed from f.dirty into parts. before is
// the cost of f.dirty before the removal. Ranges of up to inline bytes are sent
// inline.
func (wb *writeBack) makeParts(f *file, segs []*segment, before, inline int) []*part {
	wb.buf.dirty -= before - f.dirty.cost()
	wb.buf.total -= before - f.dirty.cost()
	newest := uint64(0)
	for _, s := range segs {
		newest = max(newest, s.last)
	}
	parts := packParts(segs, wb.c.cfg.BlockSize, inline)
	for i, p := range parts {
		f.lastPart++
		p.f, p.number, p.cred, p.killPriv = f, f.lastPart, f.cred, f.killPriv
		p.newest, p.takenAt = newest, wb.c.now
		p.endsGroup = i == len(parts)-1
		p.cost = p.bytes + partCost + segmentCost*len(p.spans)
		wb.buf.total += p.cost
		wb.buf.parts++
		p.elem = wb.buf.queue.PushBack(p)
	}
	f.parts = append(f.parts, parts...)
	if f.dirty.bytes == 0 {
		f.killPriv = false
		wb.buf.aged.Remove(f.agedElem)
		f.agedElem = nil
	}
	return parts
}

// run is a contiguous range of segments within one chunk.
type run struct {
	segs []*segment
	n    int
}

func groupRuns(segs []*segment, chunk uint64) (out []run) {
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

// packParts distributes segments, given in ascending order, over parts. Ranges
// of up to maxInline bytes are sent inline unless there are too many; the
// others share blocks, unless they are long.
func packParts(segs []*segment, blockSize, maxInline int) (parts []*part) {
	all := groupRuns(segs, uint64(blockSize))
	short := 0
	for _, r := range all {
		if r.n <= maxInline {
			short += r.n
		}
	}
	var inline, block *part
	var runs [][]run // of each part
	for _, r := range all {
		p := &block
		if r.n <= maxInline && short <= partInline {
			p = &inline
		} else if r.n >= ownBlock {
			p = new(*part)
		}
		if *p == nil || len((*p).spans) == partExtents || p == &block && (*p).bytes+r.n > blockSize {
			*p = &part{ready: p == &inline}
			if p != &inline {
				(*p).upload = &upload{parts: []*part{*p}}
			}
			parts, runs = append(parts, *p), append(runs, nil)
		}
		(*p).spans = append((*p).spans, span{off: r.segs[0].off, blockOff: uint32((*p).bytes)})
		i := slices.Index(parts, *p)
		runs[i] = append(runs[i], r)
		(*p).bytes += r.n
	}
	for i, p := range parts {
		p.assemble(runs[i])
		p.visible = p.spans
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
	return r.appendTo(make([]byte, 0, r.n))
}

func (r run) appendTo(out []byte) []byte {
	for _, s := range r.segs {
		out = append(out, s.data...)
	}
	return out
}

// assemble gives each span the bytes of its run, and builds the part's block if it has one.
func (p *part) assemble(runs []run) {
	switch {
	case p.upload == nil:
		for i, r := range runs {
			p.spans[i].data = r.appendTo(make([]byte, 0, r.n)) // a record may outlive the buffer
		}
	case len(runs) == 1:
		p.spans[0].data = runs[0].join()
		p.upload.data = p.spans[0].data
	default:
		p.upload.data = make([]byte, 0, p.bytes)
		for i, r := range runs {
			p.upload.data = r.appendTo(p.upload.data)
			p.spans[i].data = slices.Clip(p.upload.data[p.spans[i].blockOff:])
		}
	}
}

// uploadParts stores a block. Its parts become ready when it is durable.
func (wb *writeBack) uploadParts(b *upload) {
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
			wb.removeIfUnused(p.f)
		}
	}
	wb.enqueueUpload(b)
}

// advance logs the parts of a file that are ready, and wakes the waiters that
// are done.
func (wb *writeBack) advance(f *file) {
	wb.markRecordsReady(f)
	wb.logReadyParts(f)
	wb.wakeWaiters(f)
}

// partsForNextWrite returns how many parts go into the next Write: as many
// whole groups as fit and, if ready is set, are ready. A group that is too
// large for one Write is split.
func (f *file) partsForNextWrite(ready bool) int {
	n, whole, extents, inline := 0, 0, 0, 0
	for _, p := range f.parts[f.loggedParts:] {
		extents += len(p.spans)
		if p.upload == nil {
			inline += p.bytes
		}
		if extents > meta.MaxExtents || inline > writeInline || f.overlaps(n, p) {
			break
		}
		if ready && !p.ready {
			return whole
		}
		n++
		if p.endsGroup {
			whole = n
		}
	}
	if whole > 0 {
		return whole
	}
	return n
}

// overlaps reports whether p overlaps one of the first n unlogged parts. One
// Write must not cover a byte twice. Parts of one group never overlap.
func (f *file) overlaps(n int, p *part) bool {
	for _, q := range f.parts[f.loggedParts : f.loggedParts+n] {
		if len(p.spans) == 0 || q.end() <= p.spans[0].off { // the spans of a part ascend
			continue
		}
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

// appendExtents appends the part's extents to list.
func (p *part) appendExtents(list []meta.Extent) []meta.Extent {
	for _, s := range p.spans {
		e := meta.Extent{Off: s.off, Len: uint32(len(s.data))}
		if p.upload == nil {
			e.Kind, e.Inline = meta.ExtentInline, s.data
		} else {
			e.Kind, e.Block, e.BlockOff = meta.ExtentBlock, p.upload.block.ID, s.blockOff
		}
		list = append(list, e)
	}
	return list
}

// loseParts drops n parts of a file, starting at index from, and records the
// error.
func (wb *writeBack) loseParts(f *file, from, n int, err error) {
	if e := wb.recordLoss(f, err); e != nil {
		for _, w := range f.waiters {
			if w.part >= f.parts[from].number && w.err == nil {
				w.err = e
			}
		}
	}
	lost := slices.Clone(f.parts[from : from+n])
	wb.removeParts(f, from, n)
	for _, p := range lost {
		wb.detachFromUpload(p)
	}
}

// recordLoss records why data of a file was lost. The loss is ignored if the
// file was deleted and has no open handle.
func (wb *writeBack) recordLoss(f *file, err error) *errs.Error {
	k := errs.KindOf(err)
	if f.handles == 0 && (k == errs.Stale || k == errs.NotExist) {
		return nil
	}
	e := errs.E("publish", k, "buffered data could not be written", err)
	isRepeat := f.pendingErr != nil || wb.c.databases.isDamaged(f.ino)
	if !wb.c.databases.isRebuilt(f.ino) {
		f.pendingErr = e
	}
	wb.c.journal.failuresChanged = true
	wb.c.databases.onLoss(f, e)
	if !f.unlinkedAndClosed() {
		wb.losses.add(1, e)
	}
	if f.handles == 0 {
		wb.recordClosedLoss(f, e)
	}
	if wb.c.shutdown != nil && wb.c.shutdownErr == nil {
		wb.c.shutdownErr = e
	}
	if !isRepeat { // the kernel may write a large mapping back page by page
		wb.c.emitNotice(wb.c.ses.state(), e, fmt.Sprintf("buffered data could not be written (inode %d)", f.ino))
	}
	return e
}

// detachFromUpload removes a dropped part from its block, and abandons the
// upload if no other part uses it.
func (wb *writeBack) detachFromUpload(p *part) {
	if b := p.upload; b != nil {
		if b.parts = slices.DeleteFunc(b.parts, func(q *part) bool { return q == p }); len(b.parts) == 0 {
			wb.abandonUpload(b)
		}
	}
}

// removePublished removes the first n parts, which have been published. Reads
// in flight with older maps will fetch them again.
func (wb *writeBack) removePublished(f *file, n int) {
	f.minMapVersion = max(f.minMapVersion, f.parts[n-1].version)
	wb.removeParts(f, 0, n)
}

// removeParts removes n parts, starting at index from, and releases their
// memory charge.
func (wb *writeBack) removeParts(f *file, from, n int) {
	for _, p := range f.parts[from : from+n] {
		wb.buf.total -= p.cost
		wb.buf.parts--
		wb.buf.queue.Remove(p.elem)
	}
	f.loggedParts -= max(0, min(f.loggedParts, from+n)-from)
	if from > 0 && f.parts[from+n-1].endsGroup {
		f.parts[from-1].endsGroup = true // the group now ends here
	}
	f.parts = slices.Concat(f.parts[:from], f.parts[from+n:])
}

// finishedThrough returns the number up to which all parts are published or
// lost.
func (f *file) finishedThrough() uint64 {
	if len(f.parts) > 0 {
		return f.parts[0].number - 1
	}
	return f.lastPart
}

// wakeWaiters calls the waiters whose parts are published or lost.
func (wb *writeBack) wakeWaiters(f *file) {
	for len(f.waiters) > 0 && f.waiters[0].part <= f.finishedThrough() {
		w := shift(&f.waiters)
		w.fn(w.err)
	}
}

// dropData drops all unpublished data of a file because the session ended, and
// reports whether there was any.
func (wb *writeBack) dropData(f *file, err *errs.Error) bool {
	wb.dirtyToEmptyPart(f)
	f.loggedVersion, f.unversionedSeq, f.lastRecordTime, f.resizeSeq = 0, 0, 0, 0
	n := len(f.parts)
	if n > 0 {
		for _, w := range f.waiters {
			w.err = err
		}
		wb.removeParts(f, 0, n)
		if f.handles > 0 {
			f.stickyErr = err
		} else {
			wb.recordClosedLoss(f, err)
		}
	}
	wb.wakeWaiters(f)
	return n > 0
}

// recordClosedLoss keeps the error of a closed file for the next fsync, if the
// kernel still has the inode.
func (wb *writeBack) recordClosedLoss(f *file, err *errs.Error) {
	if p, ok := wb.c.pins.table.Get(f.ino); ok && p.kernel > 0 && !f.unlinked {
		f.syncErr = err
	}
}

// dirtyToEmptyPart replaces the dirty data by a placeholder part, so that
// dropData treats it like the other parts.
func (wb *writeBack) dirtyToEmptyPart(f *file) {
	if f.dirty.bytes == 0 {
		return
	}
	wb.shrinkDirty(f, f.dirty.cost(), func() { f.dirty.takeAll() })
	f.lastPart++
	wb.buf.parts++
	p := &part{f: f, number: f.lastPart}
	p.elem = wb.buf.queue.PushBack(p)
	f.parts = append(f.parts, p)
	f.killPriv = false
}

// shrinkDirty calls remove, which removes data from f.dirty, and updates the
// memory accounting. cost is the cost of f.dirty before.
func (wb *writeBack) shrinkDirty(f *file, cost int, remove func()) {
	remove()
	wb.buf.total -= cost - f.dirty.cost()
	wb.buf.dirty -= cost - f.dirty.cost()
	if f.dirty.bytes == 0 && f.agedElem != nil {
		wb.buf.aged.Remove(f.agedElem)
		f.agedElem = nil
	}
}
