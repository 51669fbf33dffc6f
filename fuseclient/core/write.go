package core

import (
	"container/list"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// writeBack buffers written data, stores it in blocks and enters it into the log.
type writeBack struct {
	c      *Client
	files  btree.Map[meta.Ino, *file]
	buf    buffers
	puts   puts
	late   late
	losses losses
}

func newWriteBack(c *Client) writeBack {
	return writeBack{c: c, buf: buffers{aged: list.New(), queue: list.New()}, puts: puts{byToken: map[uint64]*put{}}}
}

// buffers account for the data held for all files.
type buffers struct {
	held    int        // cost of all buffered data
	untaken int        // part of it that no publication has taken yet
	parts   int        // parts under way
	aged    *list.List // *file with untaken data, by the age of the oldest
	queue   *list.List // *part under way, by age
	blocked []*request // writes that wait for memory, in order
}

// stallAge is how long data may be on its way before writes wait for it: what
// a crash can take is bounded in time, not only in bytes.
const stallAge = Time(5e8)

// writeFile accepts a write: at once, when the file may be changed here and
// there is room; else when it was executed at the server.
func (wb *writeBack) writeFile(r *request, w WriteFile) {
	r.write = &w
	w.Append = w.Append && !w.Writeback && !wb.c.broken("C8-append-offset")
	switch {
	case wb.c.cfg.Open.Capability.Mode == meta.ReadOnly:
		wb.c.answer(r, nil, errs.E("write", errs.ReadOnly, "", nil))
	case uint64(len(w.Data)) > meta.MaxSize || !w.Append && w.Off > meta.MaxSize-uint64(len(w.Data)):
		wb.c.answer(r, nil, errs.E("write", errs.FileTooLarge, "", nil))
	case len(w.Data) == 0:
		wb.c.answer(r, &meta.AttrResult{Attr: wb.merged(wb.knownAttr(w.Ino)), Off: w.Off}, nil)
	default:
		wb.leasedWrite(r)
	}
}

func (wb *writeBack) knownAttr(ino meta.Ino) meta.Attr {
	if f, ok := wb.files.Get(ino); ok && f.known {
		return f.attr
	}
	return meta.Attr{Ino: ino, Mode: meta.ModeRegular}
}

// leasedWrite buffers a write if the file is, or can be had, exclusively, and
// else has the server execute it.
func (wb *writeBack) leasedWrite(r *request) {
	w := r.write
	f, ok := wb.files.Get(w.Ino)
	switch {
	case ok && f.lost != nil:
		wb.c.answer(r, nil, f.lost)
		return
	case ok && f.aside() && w.Writeback:
		wb.writeAside(r)
		return
	case ok && f.aside():
		wb.afterAside(w.Ino, r, func() { wb.leasedWrite(r) })
		return
	case wb.bufferable(w):
		wb.bufferOrWait(r)
		return
	case w.Writeback && (wb.c.leases.recalled(w.Ino) || wb.c.notify.invalidating(w.Ino)):
		wb.writeAside(r)
		return
	}
	wb.c.leases.acquire(r, []meta.Grant{{Ino: w.Ino, Kind: meta.LeaseWrite}}, func(err error) {
		switch {
		case r.done:
		case err != nil:
			wb.c.answer(r, nil, err)
		case wb.bufferable(w):
			wb.bufferOrWait(r)
		default:
			wb.appendFile(r)
		}
	})
}

// bufferable reports whether a write may be taken into the buffer: the file is
// held exclusively; or it is still, and the kernel, told to forget its pages,
// waits for this write (C7).
func (wb *writeBack) bufferable(w *WriteFile) bool {
	n := wb.c.leases.nodeOf(w.Ino)
	if n == nil || n.lease != meta.LeaseWrite {
		return false
	}
	return n.attrOK && wb.c.leases.mayBuffer(w.Ino) || !w.Append && wb.driven(n, w)
}

// driven reports whether a write of a file that is held exclusively must not wait: the
// kernel is told to forget its pages. It writes the dirty ones then, and for a recall it
// waits for all others that are being written.
func (wb *writeBack) driven(n *node, w *WriteFile) bool {
	return n.lease == meta.LeaseWrite && (wb.c.notify.recalling(n.ino) || w.Writeback && wb.c.notify.invalidating(n.ino))
}

// bufferOrWait buffers a write when there is room. What a recall waits for does not
// wait for that.
func (wb *writeBack) bufferOrWait(r *request) {
	b := &wb.buf
	n := wb.c.leases.nodeOf(r.write.Ino)
	switch {
	case wb.driven(n, r.write):
		wb.buffer(r)
	case len(b.blocked) > 0 || !wb.fits(len(r.write.Data)) || wb.stalled():
		b.blocked = append(b.blocked, r)
	default:
		wb.buffer(r)
	}
}

// fits reports whether n more bytes may be held. One write of any size fits
// into an empty buffer.
func (wb *writeBack) fits(n int) bool {
	return wb.buf.held == 0 || wb.buf.held+n+segmentCost <= wb.c.cfg.MaxDirty
}

// stalled reports whether the oldest data under way is so for too long.
func (wb *writeBack) stalled() bool {
	e := wb.buf.queue.Front()
	return e != nil && e.Value.(*part).taken+stallAge < wb.c.now
}

// admit lets waiting writes in, first come first served, and keeps the data
// moving: at most half the bound may lie untaken, and none while writes wait
// and nothing is under way.
func (wb *writeBack) admit() {
	b := &wb.buf
	for len(b.blocked) > 0 && (b.blocked[0].done || wb.fits(len(b.blocked[0].write.Data)) && !wb.stalled()) {
		r := shift(&b.blocked)
		switch {
		case r.done:
		case wb.bufferable(r.write):
			wb.buffer(r)
		default:
			wb.leasedWrite(r) // the lease went meanwhile
		}
	}
	for e := b.aged.Front(); e != nil; e = b.aged.Front() {
		if b.untaken <= wb.c.cfg.MaxDirty/2 && (len(b.blocked) == 0 || b.parts > 0) {
			break
		}
		wb.takeAll(e.Value.(*file))
	}
}

// buffer takes a write into the buffer.
func (wb *writeBack) buffer(r *request) {
	w := r.write
	f := wb.fileOf(w.Ino)
	if f.lost != nil {
		wb.c.answer(r, nil, f.lost)
		return
	}
	first, ok := wb.writeLocal(f, r)
	if !ok {
		return
	}
	f.seq = first - 1
	var appending ReqID
	if w.Append {
		appending = r.id
	}
	for off, data := w.Off, w.Data; len(data) > 0; {
		n := int(min(f.dirty.chunk-off%f.dirty.chunk, uint64(len(data))))
		f.seq++
		piece := BufferedWrite{Ino: f.ino, Number: f.seq, Off: off, Data: data[:n], Cred: w.Cred, KillPriv: w.KillPriv}
		wb.c.journalWrite(piece, appending)
		wb.putPiece(f, piece)
		off, data = off+uint64(n), data[n:]
	}
	r.write = nil
	if !w.Sync {
		wb.c.answer(r, &meta.AttrResult{Attr: wb.ownAttr(f), Off: w.Off}, nil)
		return
	}
	wb.afterPublish(w.Ino, r, func(err error) {
		if !r.done {
			wb.c.answer(r, &meta.AttrResult{Attr: wb.ownAttr(f), Off: w.Off}, wb.reportSync(w.Ino, err))
		}
	})
}

// putPiece adds a write within one chunk to the buffer, as number f.seq.
func (wb *writeBack) putPiece(f *file, w BufferedWrite) {
	if f.aged == nil {
		f.since = wb.c.now
		f.aged = wb.buf.aged.PushBack(f)
	}
	f.joinWriter(&f.cred, &f.kill, w.Cred, w.KillPriv)
	before := f.dirty.cost()
	f.dirty.put(w.Off, w.Data, f.seq)
	wb.buf.held += f.dirty.cost() - before
	wb.buf.untaken += f.dirty.cost() - before
	if f.dirty.full(w.Off) {
		wb.takeChunk(f, w.Off)
	}
}

// writeLocal makes a write part of the truth about a file that is held
// exclusively, and returns the number of its first piece: numbers are the
// times of the pieces. It is not ok if the write went another way.
func (wb *writeBack) writeLocal(f *file, r *request) (first uint64, ok bool) {
	w, at := r.write, wb.c.leases.nodeOf(f.ino)
	// The servers take a writer's privileges away by the same rule.
	w.KillPriv = w.KillPriv || w.Cred.UID != 0
	f.mapped = f.mapped || w.Writeback
	now := max(wb.c.leases.stamp(at), int64(f.seq)+1)
	if !at.attrOK {
		// Driven out while nothing is known. It cannot be refused: a recall waits
		// for it. So a full drive may take this much more.
		wb.c.credit.spend(uint64(len(w.Data)))
		return uint64(now), true
	}
	if f.dirty.bytes == 0 && f.placed == len(f.parts) {
		f.logSize = at.attr.Size
	}
	if w.Append {
		w.Off = at.attr.Size
		if w.Off > meta.MaxSize-uint64(len(w.Data)) {
			wb.c.answer(r, nil, errs.E("write", errs.FileTooLarge, "", nil))
			return 0, false
		}
	}
	end := w.Off + uint64(len(w.Data))
	after, guess := at.attr.Bytes, false
	switch {
	case at.attr.Bytes == at.attr.Size && w.Off <= at.attr.Size: // no holes
		after = max(after, end)
	case w.Off >= at.attr.Size:
		after += end - w.Off
	default:
		after, guess = min(after+end-w.Off, max(after, at.attr.Size, end)), true
	}
	cost := end - w.Off // where there are holes the write may fill one
	if at.attr.Bytes == at.attr.Size && w.Off <= at.attr.Size && !at.guess {
		cost = after - at.attr.Bytes
	}
	if !(w.Writeback && wb.driven(at, w)) && !wb.c.credit.spend(cost) {
		wb.appendFile(r)
		return 0, false
	}
	if w.KillPriv {
		at.attr.Mode = killPriv(at.attr, w.Cred)
	}
	chunk := f.dirty.chunk
	pieces := (end-1)/chunk - w.Off/chunk + 1
	last := now + int64(pieces) - 1
	at.attr.Size, at.attr.Bytes, at.guess = max(at.attr.Size, end), after, at.guess || guess
	at.attr.Mtime, at.attr.Ctime = last, last
	f.attr, f.known = at.attr, true
	return uint64(now), true
}
