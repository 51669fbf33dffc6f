package fuseclient

import (
	"context"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/blockbuf"
	"agentdrive/fuseclient/kernel"
	"agentdrive/metaserver/meta"
)

const (
	defaultMaxDirty = 256 << 20

	// streamWindow is how far streams run ahead of the chunk servers. More would only fill new
	// memory, which costs as much as sending it, and delay the syncs of other files.
	streamWindow = 8 * blockbuf.Size
	// maxStreamPause bounds the wait for the window, because a recall may be waiting for the write.
	maxStreamPause = 250 * time.Millisecond
)

// uploads are the blocks that have no quorum yet. Guarded by the runner's mu.
type uploads struct {
	bytes  int
	paused []chan struct{} // the streams that wait for the window, oldest first
}

func (r *runner) reserveBufferLocked() blockbuf.Memory {
	if r.coreVersion < meta.GateJournalBuffers { // an older daemon may still take over
		return nil
	}
	return r.journal.Reserve()
}

// paceLocked delays a write that would add a block to a full streamWindow. It unlocks mu meanwhile.
func (r *runner) paceLocked(call *kernel.Call, w core.WriteFile) {
	u := &r.uploads
	if u.bytes < streamWindow || w.Writeback || !r.buffers.EndsBlock(uint64(w.Ino), w.Off, len(w.Data)) {
		return
	}
	resume := make(chan struct{})
	u.paused = append(u.paused, resume)
	r.mu.Unlock()
	call.Blocks()
	select {
	case <-resume:
	case <-time.After(maxStreamPause):
	}
	r.mu.Lock()
	u.paused = slices.DeleteFunc(u.paused, func(c chan struct{}) bool { return c == resume })
}

// finish resumes as many streams as the window has space for.
func (u *uploads) finish(bytes int) {
	u.bytes -= bytes
	for n := u.bytes; n < streamWindow && len(u.paused) > 0; n += blockbuf.Size {
		close(u.paused[0])
		u.paused = u.paused[1:]
	}
}

// holdBlocksLocked keeps the memory of the blocks of a step, which the journal may release in the same step.
func (r *runner) holdBlocksLocked(effects []core.Effect) {
	for _, ef := range effects {
		if put, ok := ef.(core.PutBlock); ok {
			buf, _ := r.buffers.Find(put.Data)
			buf.Hold()
		}
	}
}

// startUploadLocked stores a held block, and releases it after its last copy.
func (r *runner) startUploadLocked(ef core.PutBlock) {
	buf, _ := r.buffers.Find(ef.Data)
	r.uploads.bytes += len(ef.Data)
	r.wg.Add(1)
	go func() {
		var sending sync.WaitGroup
		r.putBlock(ef, &sending)
		r.mu.Lock()
		r.uploads.finish(len(ef.Data))
		r.mu.Unlock()
		r.wg.Done() // late copies belong to the link, which may outlive the session
		if buf != nil {
			sending.Wait()
			r.mu.Lock()
			defer r.mu.Unlock()
			buf.Release()
		}
	}()
}

// putBlock stores a block. It keeps retrying while chunk servers are only
// unreachable.
func (r *runner) putBlock(ef core.PutBlock, sending *sync.WaitGroup) {
	grants := r.grants.current
	if g, _ := grants(r.ctx); g.Rights&chunk.Provisional != 0 { // without a grant, put fails
		ef.ID = ef.ID.ForGroup(ef.Owner.Group)
	} else if g.Rights&chunk.ContentIDsOnly != 0 {
		salt := ef.ID
		ef.ID = chunk.ContentID(ef.Owner, salt, ef.Data)
		grants = func(ctx context.Context) (chunk.Grant, error) {
			g, err := r.grants.current(ctx)
			g.Proof = salt[:]
			return g, err
		}
	}
	r.garbage.await(r.ctx, len(ef.Data))
	ack, err := r.data.put(r.ctx, grants, ef, sending, r.garbage)
	if err != nil {
		r.data.deliverLateAcks(ef.ID, 0, nil)
		r.step(core.BlockFailed{Token: ef.Token, Err: err})
		return
	}
	if r.data.relaysAll() {
		r.step(core.TunnelWindow{Bytes: r.data.relay.Window()})
	}
	r.step(core.BlockStored{
		Token: ef.Token, ID: ef.ID, PG: ack.PG, Epoch: ack.Epoch,
		Acked: ack.Acked, Missing: append(append([]chunk.ServerID(nil), ack.Pending...), ack.Failed...),
	})
	r.data.deliverLateAcks(ef.ID, len(ack.Pending), func(server chunk.ServerID) {
		r.step(core.BlockLate{Token: ef.Token, Server: server})
	})
}
