package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// An invalidation can write back dirty mapped pages of a file that has no write
// lease, because a process can dirty a page that it read during a recall
// without any request to the client. The recall waits for these writes, and the
// servers, which would have to execute them, wait for the recall. To avoid that
// deadlock, the writes are deferred: they are answered at once and sent after
// the recall. So are dirty pages that the session's credit does not cover, which the
// servers may then refuse for a quota.
//
// Until then, reads on this mount see the deferred data on top of the servers'
// extent map. This never hides newer data. The servers do not run a Write
// concurrently with another session's change, and they send the Write's reply
// before that change begins, so a map with later writes by other sessions
// cannot arrive before that reply. Later changes by this mount wait for the
// deferred writes.

// isDeferrable excludes a conditional write, whose caller needs the outcome, and the ranges that
// replace one. The adapter postpones an invalidation that such a write blocks (C6).
func (w *WriteFile) isDeferrable() bool { return w.Writeback && w.Base == nil && w.Only == nil }

// deferWrite answers a writeback request now and queues it as a server write.
func (wb *writeBack) deferWrite(r *request) {
	w := r.write.owned()
	wb.c.answer(r, &meta.AttrResult{Attr: meta.Attr{Ino: w.Ino, Mode: meta.ModeRegular}, Off: w.Off}, nil)
	wb.c.journal.lastDeferred++
	number := wb.c.journal.lastDeferred
	wb.c.journalWrite(BufferedWrite{
		Ino: w.Ino, Number: number, Off: w.Off, Data: w.Data, Cred: w.Cred, KillPriv: w.KillPriv, Aside: true,
	}, 0)
	wb.writeAtServer(&request{write: &w, deferred: true, deferredNumber: number})
}

// writeWithoutCredit lets the servers decide a write to a file whose write lease is held.
func (wb *writeBack) writeWithoutCredit(n *node, r *request) {
	if r.write.isDeferrable() && wb.blocksInvalidation(n, r.write) {
		wb.deferWrite(r)
	} else {
		wb.writeAtServer(r)
	}
}

// hasDeferredWrites reports whether the file has unfinished deferred writes.
func (f *file) hasDeferredWrites() bool {
	return slices.ContainsFunc(f.serverWrites, func(a *serverWrite) bool { return a.req.deferred })
}

// afterDeferredWrites calls fn once the inode's deferred writes have finished,
// or at once if there are none.
func (wb *writeBack) afterDeferredWrites(ino meta.Ino, r *request, fn func()) {
	f, ok := wb.files.Get(ino)
	if !ok || !f.hasDeferredWrites() {
		fn()
		return
	}
	a := &serverWrite{req: r, file: f, barrier: fn}
	r.serverWrite = a
	f.serverWrites = append(f.serverWrites, a)
}

// afterAllDeferredWrites is afterDeferredWrites for all inodes.
func (wb *writeBack) afterAllDeferredWrites(r *request, fn func()) {
	var inos []meta.Ino
	wb.files.Scan(func(ino meta.Ino, f *file) bool {
		if f.hasDeferredWrites() {
			inos = append(inos, ino)
		}
		return true
	})
	left := len(inos) + 1
	step := func() {
		if left--; left == 0 {
			fn()
		}
	}
	for _, ino := range inos {
		wb.afterDeferredWrites(ino, r, step)
	}
	step()
}

// dropDeferredWrites withdraws a file's deferred writes, newest first so that none starts.
func (wb *writeBack) dropDeferredWrites(f *file, err error) {
	for _, w := range slices.Backward(slices.Clone(f.serverWrites)) {
		if !w.req.deferred {
			continue
		}
		if wb.c.cfg.Journal {
			wb.c.emit(Placed{Ino: f.ino, Through: w.req.deferredNumber, Aside: true})
		}
		wb.c.abort(w.req, err)
	}
}
