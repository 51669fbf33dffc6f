package core

import (
	"cmp"
	"container/list"
	"math"
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// writeBack buffers written data, stores it in blocks and enters it into the log.
type writeBack struct {
	c       *Client
	files   btree.Map[meta.Ino, *file]
	buf     buffers
	uploads uploadQueue
	open    openBlock
	late    lateCopies
	losses  losses
	appends longAppends

	closedAt Time // when a changed file was last closed
	closes   int  // of such files, in the same period of Config.DirtyAge

	lastVersionPeriod Time // the number of the period of Config.DirtyAge in which logLastVersion last had data
	lastVersions      int  // how often it had in that period
}

func newWriteBack(c *Client) writeBack {
	return writeBack{
		c: c, buf: buffers{aged: list.New(), queue: list.New()}, uploads: uploadQueue{byToken: map[uint64]*upload{}},
		appends: longAppends{c: c},
	}
}

// buffers accounts for the buffered data of all files.
type buffers struct {
	total   int        // cost of all buffered data
	dirty   int        // the share of total whose publication has not started
	window  int        // see meta.LogWindow
	parts   int        // parts being published
	aged    *list.List // *file with dirty data, oldest first
	queue   *list.List // *part being published, oldest first
	blocked []*request // writes that wait for memory, in order

	tunnelWindow int // see TunnelWindow
}

// stallAge is how long a publication may take before new writes wait for it.
// This bounds what a crash can lose in time as well as in bytes.
const stallAge = Time(5e8)

// writeFile serves WriteFile. The write is answered at once if it can be
// buffered, and otherwise when the server has executed it.
func (wb *writeBack) writeFile(r *request, w WriteFile) {
	r.write = &w
	w.Append = w.Append && !w.Writeback && !wb.c.breaksRule("C8-append-offset")
	switch {
	case wb.c.cfg.Open.Capability.Mode == meta.ReadOnly:
		wb.c.answer(r, nil, errs.E("write", errs.ReadOnly, "", nil))
	case uint64(len(w.Data)) > meta.MaxSize || !w.Append && w.Off > meta.MaxSize-uint64(len(w.Data)):
		wb.c.answer(r, nil, errs.E("write", errs.FileTooLarge, "", nil))
	case len(w.Data) == 0:
		wb.c.answer(r, &meta.AttrResult{Attr: wb.withLocalWrites(wb.knownAttr(w.Ino)), Off: w.Off}, nil)
	default:
		wb.dispatchWrite(r)
	}
}

func (wb *writeBack) knownAttr(ino meta.Ino) meta.Attr {
	if f, ok := wb.files.Get(ino); ok && f.attrKnown {
		return f.attr
	}
	return meta.Attr{Ino: ino, Mode: meta.ModeRegular}
}

// dispatchWrite buffers a write if the file's write lease is held or can be
// acquired. Otherwise the server executes it.
func (wb *writeBack) dispatchWrite(r *request) {
	w := r.write
	f, ok := wb.files.Get(w.Ino)
	switch {
	case ok && f.stickyErr != nil:
		wb.c.answer(r, nil, f.stickyErr)
		return
	case ok && f.hasDeferredWrites() && w.isDeferrable():
		wb.deferWrite(r)
		return
	case ok && f.hasDeferredWrites():
		wb.afterDeferredWrites(w.Ino, r, func() { wb.dispatchWrite(r) })
		return
	case w.Only != nil:
		wb.writeAtServer(r)
		return
	case wb.canBuffer(w):
		wb.bufferOrWait(r)
		return
	case w.Append && wb.appends.find(w.Ino) != nil: // an Acquire would wait for the end of this append
		wb.writeAtServer(r)
		return
	case w.isDeferrable() && (wb.c.leases.hasPendingRecall(w.Ino) || wb.c.inval.isInvalidatingPages(w.Ino)):
		wb.deferWrite(r)
		return
	}
	wants := []meta.Grant{{Ino: w.Ino, Kind: meta.LeaseWrite}}
	retry := func() {
		r.leaseTries++
		if !r.done {
			wb.dispatchWrite(r)
		}
	}
	// A recall may wait for any write but an append: see blocksInvalidation.
	mayRetry := w.Append && r.leaseTries < maxLocalTries
	if mayRetry && wb.c.slicer.awaitAck(wants, retry) {
		return
	}
	wb.c.leases.acquire(r, wants, func(err error) {
		switch {
		case r.done:
		case err != nil:
			wb.c.answer(r, nil, err)
		case wb.canBuffer(w):
			wb.bufferOrWait(r)
		case mayRetry && wb.c.slicer.find(w.Ino) != nil && wb.c.leases.mayRequest(w.Ino):
			retry()
		default:
			wb.writeAtServer(r)
		}
	})
}

// canBuffer reports whether a write may be buffered: either the write lease is
// usable, or it is being recalled and the invalidation waits for this write
// (C7).
func (wb *writeBack) canBuffer(w *WriteFile) bool {
	n := wb.c.leases.nodeOf(w.Ino)
	if n == nil || n.lease != meta.LeaseWrite || n.outsideSubtree || w.Base != nil && !n.attrValid {
		return false
	}
	return n.attrValid && wb.c.leases.canBuffer(w.Ino) || !w.Append && wb.blocksInvalidation(n, w)
}

// blocksInvalidation reports whether a page invalidation is waiting for this
// write, which therefore must not wait itself. The kernel writes back dirty
// pages when it invalidates them, and a recall's invalidation also waits for
// all other writes in progress.
func (wb *writeBack) blocksInvalidation(n *node, w *WriteFile) bool {
	return n.lease == meta.LeaseWrite &&
		(wb.c.inval.isRecallingPages(n.ino) || w.Writeback && wb.c.inval.isInvalidatingPages(n.ino))
}

// bufferOrWait buffers a write, or queues it until the buffer has space. A
// write that an invalidation waits for is never queued.
func (wb *writeBack) bufferOrWait(r *request) {
	b := &wb.buf
	n := wb.c.leases.nodeOf(r.write.Ino)
	switch {
	case !wb.appends.mayBuffer(r):
		wb.writeAtServer(r)
	case wb.blocksInvalidation(n, r.write):
		wb.bufferWrite(r)
	case len(b.blocked) > 0 || !wb.fits(len(r.write.Data)) || wb.stalled():
		b.blocked = append(b.blocked, r)
	default:
		wb.bufferWrite(r)
	}
}

// fits reports whether n more bytes may be held. One write of any size fits
// into an empty buffer.
func (wb *writeBack) fits(n int) bool {
	return wb.buf.total == 0 || wb.buf.total+n+segmentCost <= wb.maxDirty()
}

func (wb *writeBack) maxDirty() int {
	return min(wb.c.bufferLimit(wb.c.cfg.MaxDirty), wb.c.limit.Writes, cmp.Or(wb.buf.window, math.MaxInt))
}

// stalled reports whether the oldest publication has exceeded stallAge.
func (wb *writeBack) stalled() bool {
	e := wb.buf.queue.Front()
	return e != nil && e.Value.(*part).takenAt+wb.c.ageLimit(stallAge) < wb.c.now
}

// admitBlocked buffers waiting writes in FIFO order, and starts publications to
// make space. At most half of MaxDirty may stay dirty, and none if writes are
// waiting while nothing is being published.
func (wb *writeBack) admitBlocked() {
	b := &wb.buf
	for len(b.blocked) > 0 && (b.blocked[0].done || wb.fits(len(b.blocked[0].write.Data)) && !wb.stalled()) {
		r := shift(&b.blocked)
		switch {
		case r.done:
		case wb.canBuffer(r.write):
			wb.bufferWrite(r)
		default:
			wb.dispatchWrite(r) // the lease was lost meanwhile
		}
	}
	for e := b.aged.Front(); e != nil; e = b.aged.Front() {
		if b.dirty <= wb.maxDirty()/2 && (len(b.blocked) == 0 || b.parts > 0) {
			break
		}
		wb.startPublish(e.Value.(*file))
	}
}

// bufferWrite adds a write to the buffer.
func (wb *writeBack) bufferWrite(r *request) {
	w := r.write
	f := wb.ensureFile(w.Ino)
	if f.stickyErr != nil {
		wb.c.answer(r, nil, f.stickyErr)
		return
	}
	if w.Base != nil && w.Base.Ctime != wb.c.leases.nodeOf(w.Ino).attr.Ctime { // DataVersion omits buffered writes
		wb.c.answer(r, nil, errs.E("write", errs.Exist, "the file has changed", nil))
		return
	}
	first, ok := wb.applyWriteToAttr(f, r)
	if !ok {
		return
	}
	f.seq = first - 1
	var appendID ReqID
	if w.Append {
		appendID = r.id
	}
	for off, data := w.Off, w.Data; len(data) > 0; {
		n := int(min(f.dirty.chunk-off%f.dirty.chunk, uint64(len(data))))
		f.seq++
		piece := BufferedWrite{Ino: f.ino, Number: f.seq, Off: off, Data: data[:n], Cred: w.Cred, KillPriv: w.KillPriv}
		if w.Borrowed {
			piece.Data = wb.copyPiece(piece)
		}
		wb.c.journalWrite(piece, appendID)
		wb.bufferPiece(f, piece)
		off, data = off+uint64(n), data[n:]
	}
	r.write = nil
	if !w.Sync {
		wb.c.answer(r, &meta.AttrResult{Attr: wb.attrAfterWrite(f), Off: w.Off}, nil)
		return
	}
	wb.c.writeLog.afterStored(w.Ino, r, func(err error) {
		if !r.done {
			wb.c.answer(r, &meta.AttrResult{Attr: wb.attrAfterWrite(f), Off: w.Off}, wb.takeSyncError(w.Ino, err))
		}
	})
}

func (wb *writeBack) copyPiece(w BufferedWrite) []byte {
	if c := wb.c.cfg.Copier; c != nil {
		return c.Copy(uint64(w.Ino), w.Off, w.Data)
	}
	return slices.Clone(w.Data)
}

// owned returns the write with data that outlives its answer.
func (w WriteFile) owned() WriteFile {
	if w.Borrowed {
		w.Data, w.Borrowed = slices.Clone(w.Data), false
	}
	return w
}

// bufferPiece adds a write within one chunk to the buffer, as number f.seq.
func (wb *writeBack) bufferPiece(f *file, w BufferedWrite) {
	if f.agedElem == nil {
		f.dirtySince = wb.c.now
		f.agedElem = wb.buf.aged.PushBack(f)
	}
	f.mergeWriterCred(&f.cred, &f.killPriv, w.Cred, w.KillPriv)
	before := f.dirty.cost()
	f.dirty.put(w.Off, w.Data, f.seq)
	wb.buf.total += f.dirty.cost() - before
	wb.buf.dirty += f.dirty.cost() - before
	if f.dirty.chunkFull(w.Off) {
		wb.publishChunk(f, w.Off)
	}
}

// applyWriteToAttr updates the cached attributes of a file under a write lease
// for a write, and returns the number of the write's first piece. The numbers
// are also the pieces' timestamps. ok is false if the write failed or was
// passed to the server.
func (wb *writeBack) applyWriteToAttr(f *file, r *request) (first uint64, ok bool) {
	w, nd := r.write, wb.c.leases.nodeOf(f.ino)
	// The servers clear setuid and setgid by the same rule.
	w.KillPriv = w.KillPriv || w.Cred.UID != 0
	f.mapped = f.mapped || w.Writeback
	now := max(wb.c.leases.nextTimestamp(nd), int64(f.seq)+1)
	if !nd.attrValid { // only during an invalidation: see canBuffer
		if ok = wb.c.credit.spend(nd, w, uint64(len(w.Data))); !ok {
			wb.writeWithoutCredit(nd, r)
		}
		return uint64(now), ok
	}
	if f.dirty.bytes == 0 && f.loggedParts == len(f.parts) {
		f.logSize = nd.attr.Size
	}
	if w.Append {
		w.Off = nd.attr.Size
		if w.Off > meta.MaxSize-uint64(len(w.Data)) {
			wb.c.answer(r, nil, errs.E("write", errs.FileTooLarge, "", nil))
			return 0, false
		}
	}
	end := w.Off + uint64(len(w.Data))
	after, estimated := nd.attr.Bytes, false
	switch {
	case nd.attr.Bytes == nd.attr.Size && w.Off <= nd.attr.Size: // no holes
		after = max(after, end)
	case w.Off >= nd.attr.Size:
		after += end - w.Off
	default:
		after, estimated = min(after+end-w.Off, max(after, nd.attr.Size, end)), true
	}
	cost := end - w.Off // where there are holes the write may fill one
	if nd.attr.Bytes == nd.attr.Size && w.Off <= nd.attr.Size && !nd.bytesEstimated {
		cost = after - nd.attr.Bytes
	}
	if !wb.c.credit.spend(nd, w, cost) {
		wb.writeWithoutCredit(nd, r)
		return 0, false
	}
	if w.KillPriv {
		nd.attr.Mode = modeAfterWrite(nd.attr, w.Cred)
	}
	chunk := f.dirty.chunk
	pieces := (end-1)/chunk - w.Off/chunk + 1
	last := now + int64(pieces) - 1
	nd.attr.Size, nd.attr.Bytes, nd.bytesEstimated = max(nd.attr.Size, end), after, nd.bytesEstimated || estimated
	nd.attr.Mtime, nd.attr.Ctime = last, last
	f.attr, f.attrKnown = nd.attr, true
	return uint64(now), true
}
