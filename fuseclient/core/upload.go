package core

import (
	"cmp"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// upload tracks one block from its PutBlock until a Write has published it.
type upload struct {
	token uint64
	data  []byte
	block meta.NewBlock
	done  func(err error) // called when it is durable or has failed; nil if abandoned

	parts   []*part // the parts stored in it; nil for a server write
	started bool
	rec     *record // the log record that publishes the block, once there is one

	write     *op // the server write that publishes the block, once there is one
	index     int // its position in Write.Blocks
	published bool
	late      []chunk.ServerID // copies that became durable after the Write was sent
}

// uploadQueue holds the blocks to store. At most MaxPuts are in flight.
type uploadQueue struct {
	last    uint64
	queue   []*upload
	running int
	byToken map[uint64]*upload // never iterated
}

func (wb *writeBack) enqueueUpload(p *upload) { wb.uploads.queue = append(wb.uploads.queue, p) }

// startUploads starts queued uploads, up to MaxPuts. Blocks are owned by a
// session, so they wait while there is none.
func (wb *writeBack) startUploads() {
	wb.closeBlockIfDue()
	q := &wb.uploads
	for len(q.queue) > 0 && q.running < wb.c.cfg.MaxPuts && wb.c.ses.id != 0 && wb.c.ses.phase != phaseEnded && wb.windowAllows(q.queue[0]) {
		p := shift(&q.queue)
		if p.done == nil {
			continue
		}
		q.last++
		q.running++
		p.started = true
		p.token = q.last
		p.block.ID = wb.c.cfg.NewBlockID()
		p.block.Len = uint32(len(p.data))
		q.byToken[p.token] = p
		wb.c.emit(PutBlock{Token: p.token, ID: p.block.ID, Owner: wb.c.ses.owner(), Data: p.data})
	}
}

// windowAllows applies the leader's window to data that was buffered before the window arrived. Otherwise
// a mount that is told to yield would first upload all its buffers at full speed. An upload waits only
// for what ends without it: running uploads, and publications on their way to the leader.
func (wb *writeBack) windowAllows(next *upload) bool {
	if wb.buf.window == 0 || wb.buf.total <= wb.buf.window {
		return true
	}
	inFlight := 0
	for e := wb.buf.queue.Front(); e != nil; e = e.Next() {
		p := e.Value.(*part)
		if p.upload == nil || !p.upload.started {
			continue
		}
		if p.upload.done != nil || p.rec != nil && wb.c.log.advancesTo(p.rec.seq) {
			if inFlight += p.bytes; inFlight+len(next.data) > wb.buf.window {
				return false
			}
		}
	}
	return true
}

// finishUpload accounts for an upload that succeeded or failed, and returns it.
// It returns nil for an unknown or finished one.
func (wb *writeBack) finishUpload(token uint64) *upload {
	p := wb.uploads.byToken[token]
	if p == nil || p.block.Acked != nil {
		return nil
	}
	wb.uploads.running--
	p.data = nil
	return p
}

func (wb *writeBack) onBlockStored(ev BlockStored) {
	if len(ev.Acked) == 0 {
		wb.onBlockFailed(BlockFailed{ev.Token, errs.E("block.put", errs.Unavailable, "no copy is durable", nil)})
		return
	}
	p := wb.finishUpload(ev.Token)
	if p == nil {
		return
	}
	p.block.ID, p.block.PG, p.block.Epoch = cmp.Or(ev.ID, p.block.ID), ev.PG, ev.Epoch
	p.block.Acked, p.block.Missing = slices.Clone(ev.Acked), slices.Clone(ev.Missing)
	if len(ev.Missing) == 0 || p.done == nil {
		delete(wb.uploads.byToken, ev.Token)
	}
	if done := p.done; done != nil {
		p.done = nil
		done(nil)
	}
}

func (wb *writeBack) onBlockFailed(ev BlockFailed) {
	p := wb.finishUpload(ev.Token)
	if p == nil {
		return
	}
	delete(wb.uploads.byToken, ev.Token)
	err := ev.Err
	if err == nil {
		err = errs.E("block.put", errs.IO, "block could not be stored", nil)
	}
	if done := p.done; done != nil {
		p.done = nil
		done(err)
	}
}

// addToWrite lists the block in a Write.
func (p *upload) addToWrite(o *op, w *meta.Write) {
	p.write, p.index = o, len(w.Blocks)
	w.Blocks = append(w.Blocks, p.block)
}

// abandonUpload gives up a block whose data is no longer needed. An upload in
// flight counts against MaxPuts until it ends, because the adapter still holds
// its memory.
func (wb *writeBack) abandonUpload(p *upload) {
	if p == nil {
		return
	}
	p.done = nil
	if !p.started || p.block.Acked != nil {
		delete(wb.uploads.byToken, p.token)
	}
}

// abandonAllUploads gives up all blocks, because their session has ended.
func (wb *writeBack) abandonAllUploads() {
	wb.open = openBlock{}
	wb.uploads.queue = nil
	wb.uploads.running = 0
	clear(wb.uploads.byToken)
}
