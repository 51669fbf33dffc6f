package core

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/rangeset"
	"agentdrive/metaserver/meta"
)

// serverWrite is a write that the server executes, because the client has no
// write lease on the file or no credit. The server writes of one file run one
// at a time; the kernel holds the inode lock during each write anyway.
type serverWrite struct {
	req            *request
	file           *file
	data           WriteFile
	started        bool // it is the file's current server write
	uploads        []*upload
	pendingUploads int
	err            error
	op             *op
	barrier        func() // if set, this is not a write: it is called when the earlier ones have finished
}

func (wb *writeBack) writeAtServer(r *request) {
	if r.write.Base != nil && wb.c.prefetch.version < meta.GateConditionalWrites {
		wb.c.answer(r, nil, errs.E("write", errs.Unsupported, "a conditional write needs cluster version 7", nil))
		return
	}
	wb.appends.noteServerWrite(r)
	f := wb.ensureFile(r.write.Ino)
	a := &serverWrite{req: r, file: f, data: r.write.owned()}
	r.write, r.serverWrite = nil, a
	f.serverWrites = append(f.serverWrites, a)
	wb.startNextServerWrite(f)
}

// startNextServerWrite starts the first queued server write of a file, after
// publishing the file's buffered data.
func (wb *writeBack) startNextServerWrite(f *file) {
	for len(f.serverWrites) > 0 && f.serverWrites[0].barrier != nil {
		a := shift(&f.serverWrites)
		a.req.serverWrite = nil
		if !a.req.done {
			a.barrier()
		}
	}
	if len(f.serverWrites) == 0 || f.serverWrites[0].started {
		return
	}
	a := f.serverWrites[0]
	a.started = true
	wb.afterPublish(f.ino, a.req, func(error) { wb.uploadServerWrite(a) })
}

// uploadServerWrite stores the data in blocks, unless it is small enough to be
// sent inline.
func (wb *writeBack) uploadServerWrite(a *serverWrite) {
	if a.file.stickyErr != nil {
		wb.finishServerWrite(a, nil, a.file.stickyErr)
		return
	}
	if len(a.data.Data) <= wb.c.cfg.Inline || a.data.Only != nil {
		wb.sendServerWrite(a)
		return
	}
	for data := a.data.Data; len(data) > 0; {
		n := min(len(data), wb.c.cfg.BlockSize)
		p := &upload{data: data[:n:n]}
		p.done = func(err error) {
			if a.err == nil {
				a.err = err
			}
			if a.pendingUploads--; a.pendingUploads == 0 {
				wb.sendServerWrite(a)
			}
		}
		a.uploads = append(a.uploads, p)
		data = data[n:]
	}
	if len(a.uploads) > meta.MaxExtents {
		a.uploads = nil
		wb.finishServerWrite(a, nil, errs.E("write", errs.Invalid,
			"append of more bytes than one operation carries", nil))
		return
	}
	a.pendingUploads = len(a.uploads)
	for _, p := range a.uploads {
		wb.enqueueUpload(p)
	}
}

func (wb *writeBack) sendServerWrite(a *serverWrite) {
	if a.err != nil {
		wb.finishServerWrite(a, nil, a.err)
		return
	}
	w := &meta.Write{Cred: a.data.Cred, Ino: a.file.ino, Append: a.data.Append, KillPriv: a.data.KillPriv}
	if base := a.data.Base; base != nil {
		w.If = meta.IfUnchanged(*base)
	}
	o := &op{body: w, awaited: true, req: a.req.id}
	var off uint64
	if !w.Append {
		off = a.data.Off
	}
	inline := a.data.Only
	if len(a.uploads) == 0 && inline == nil {
		inline = []rangeset.Range{{End: uint64(len(a.data.Data))}}
	}
	for _, s := range inline {
		w.Extents = append(w.Extents, meta.Extent{Off: off + s.Off, Len: uint32(s.End - s.Off), Kind: meta.ExtentInline, Inline: a.data.Data[s.Off:s.End]})
	}
	for _, p := range a.uploads {
		w.Extents = append(w.Extents, meta.Extent{Off: off, Len: p.block.Len, Kind: meta.ExtentBlock, Block: p.block.ID})
		p.addToWrite(o, w)
		off += uint64(p.block.Len)
	}
	o.done = func(res meta.Result, err error) { wb.finishServerWrite(a, res, err) }
	a.op, a.req.op = o, o
	wb.appends.announce(wb.appends.find(w.Ino), false)
	wb.c.submitMutation(o)
}

// finishServerWrite answers a server write and starts the next one.
func (wb *writeBack) finishServerWrite(a *serverWrite, res meta.Result, err error) {
	f := a.file
	if at, ok := res.(*meta.AttrResult); ok && err == nil {
		for _, p := range a.uploads {
			wb.onBlockPublished(p)
		}
		wb.raiseMinMapVersion(at.Attr)
		wb.c.reads.dropMap(f.ino) // maps fetched meanwhile may be older
		var lost error
		if a.data.Sync && !a.req.done { // O_SYNC also reports the loss of earlier writes
			lost = wb.takeError(f.ino, nil)
		}
		wb.c.answer(a.req, &meta.AttrResult{Attr: wb.withLocalWrites(at.Attr), Off: at.Off}, lost)
	} else {
		if err == nil {
			err = errs.E("write", errs.Corrupt, "wrong kind of result", nil)
		}
		wb.abandonServerUploads(a)
		if a.req.deferred {
			wb.recordLoss(f, err)
			wb.c.inval.invalidate([]Inval{{Ino: f.ino, Off: a.data.Off, Len: uint64(len(a.data.Data))}}, nil)
		}
		wb.c.answer(a.req, nil, err)
	}
	if a.req.deferred && wb.c.cfg.Journal {
		wb.c.emit(Placed{Ino: f.ino, Through: a.req.deferredNumber, Aside: true})
	}
	wb.removeServerWrite(a)
}

func (wb *writeBack) abandonServerUploads(a *serverWrite) {
	for _, p := range a.uploads {
		wb.abandonUpload(p)
	}
	a.uploads = nil
}

func (wb *writeBack) removeServerWrite(a *serverWrite) {
	f := a.file
	for i, b := range f.serverWrites {
		if a == b {
			f.serverWrites = append(f.serverWrites[:i:i], f.serverWrites[i+1:]...)
			break
		}
	}
	wb.startNextServerWrite(f)
	wb.removeIfUnused(f)
}

// cancelServerWrite withdraws a server write that has not been sent. One that
// has been sent stays queued until its outcome is known.
func (wb *writeBack) cancelServerWrite(a *serverWrite) {
	if a.op != nil && a.op.id != 0 {
		return
	}
	wb.abandonServerUploads(a)
	wb.removeServerWrite(a)
}

// restartServerWrite resets the current server write so that it starts over in
// the next session. If it has been sent, its outcome is lost with the session
// instead.
func (wb *writeBack) restartServerWrite(f *file) {
	if len(f.serverWrites) == 0 || !f.serverWrites[0].started ||
		f.serverWrites[0].op != nil && f.serverWrites[0].op.id != 0 {
		return
	}
	a := f.serverWrites[0]
	if a.op != nil {
		wb.c.ops.withdraw(a.op)
		a.op, a.req.op = nil, nil
	}
	f.dropWaiters(a.req)
	a.uploads, a.pendingUploads, a.err, a.started = nil, 0, nil, false
}
