//go:build linux

package kernel

import (
	"slices"
	"sync/atomic"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/twins"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/metaserver/meta"
)

// While a file is open with O_RDWR, every page that enters the kernel's cache gets a twin (package twins).
// Older pages never reach a writable mapping: mmap(2) drops them if the handle has direct I/O, and otherwise the open does.

// twinBudget bounds the memory of a mount's twins. It covers about 4 GiB of pages that
// were only read, and otherwise as many bytes as have been written back.
const twinBudget = 32 << 20

// pageTwins are the twins of a connection.
type pageTwins struct {
	twins.Table
	writing  keylock.Locks[meta.Ino] // held by each write to a file that may be mapped, so that writebacks need not start over
	evicting atomic.Bool
}

// lock waits for the other writes to a file.
func (t *pageTwins) lock(call *Call, ino meta.Ino) (unlock func(), err error) {
	if unlock, ok := t.writing.TryLock(ino); ok {
		return unlock, nil
	}
	call.Blocks()
	if unlock, ok := t.writing.LockUnless(call.Cancel(), ino); ok {
		return unlock, nil
	}
	return nil, errs.E("kernel.write", errs.Interrupted, "", nil)
}

// addTwins records pages. If they exceed the budget, the kernel has to give up the oldest.
func (c *conn) addTwins(r *twins.Record) {
	if c.twins.Add(r) > twinBudget && c.twins.evicting.CompareAndSwap(false, true) {
		c.goNotify(c.evictTwins)
	}
}

func (c *conn) evictTwins() {
	defer c.twins.evicting.Store(false)
	oldest, files := c.twins.Oldest(twinBudget*3/4), map[meta.Ino]bool{}
	for _, r := range oldest {
		c.invalInode(r.Ino, new(r.Span()))
		files[r.Ino] = true
	}
	for ino := range files {
		c.awaitWriteback(ino)
	}
	for _, r := range oldest {
		c.twins.Remove(r)
	}
}

// twinRead records the pages of a READ, whose reply is data.
func (c *conn) twinRead(call *Call, op core.ReadFile, plan *core.FilePlan, data []byte) {
	c.addTwins(&twins.Record{
		Ino: op.Ino, Off: op.Off, Hashes: twins.Hashes(int(op.Len), call.withLent(data, 0)...),
		Pieces: append(slices.Clip(plan.Pieces), core.Piece{}), // never nil
	})
}

// twinCopy records pages whose content is only in data.
func (c *conn) twinCopy(ino meta.Ino, off uint64, data []byte) {
	c.addTwins(&twins.Record{
		Ino: ino, Off: off, Hashes: twins.Hashes(len(data), data),
		Pieces: []core.Piece{{Len: uint32(len(data)), Data: slices.Clone(data)}},
	})
}

// twinCachedWrite repeats in the twins what write(2) has done to the kernel's pages.
func (f *fileSystem) twinCachedWrite(call *Call, ino meta.Ino, off uint64, data []byte) {
	c := f.conn
	for len(data) > 0 {
		n := len(data) &^ (pageSize - 1)
		switch inPage := int(off) & (pageSize - 1); {
		case inPage > 0 || n == 0:
			n = min(len(data), pageSize-inPage)
			f.patchTwin(call, ino, off, data[:n])
		case c.nodes.get(c.node(ino)).mapping == mappingWritable:
			c.twinCopy(ino, off, data[:n])
		default: // most such files are never mapped, so a copy would be wasted
			c.addTwins(&twins.Record{Ino: ino, Off: off, Hashes: twins.Hashes(n, data[:n])})
		}
		off, data = off+uint64(n), data[n:]
	}
}

// patchTwin changes a part of a twin. A page without one is not in the cache, and such a write does not put it there.
func (f *fileSystem) patchTwin(call *Call, ino meta.Ino, off uint64, data []byte) {
	table, page := &f.conn.twins, pageSpan(off, 1)
	twin := table.Get(ino, page)[0]
	if twin == nil {
		return
	}
	content := make([]byte, pageSize)
	if twin.Pieces == nil || f.readTwin(call, twin.Pieces, content) != nil {
		table.Forget(ino, page, table.Newest(ino, page))
		return
	}
	copy(content[off-page.Off:], data)
	f.conn.twinCopy(ino, page.Off, content)
}

func (f *fileSystem) readTwin(call *Call, pieces []core.Piece, page []byte) error {
	_, err := f.backend.ReadData(call, &core.FilePlan{Pieces: pieces, Cached: true}, page)
	return err
}

// dropTwinnedPages runs before the reply to a write that bypasses the page cache. A fault during the write may have brought the
// old bytes back. If the page stayed, a later store of those same bytes would look like no store at all.
func (c *conn) dropTwinnedPages(call *Call, ino meta.Ino, written span) {
	newest := c.twins.Newest(ino, written)
	if newest == 0 {
		return
	}
	c.sequencer.dropAfterReply(call, ino, written)
	c.dropBeforeReply(call)
	if !c.sequencer.hasDrops(ino) {
		c.twins.Forget(ino, written, newest) // so that further writes need not wait
	}
}

// releaseTwins is called after a handle was closed.
func (c *conn) releaseTwins(node uint64) {
	c.twins.RemoveFile(c.ino(node), func() bool { return c.nodes.get(node).mappable })
}

// generationCounter is a Backend that knows how many daemons have had its session before.
type generationCounter interface{ Generation() uint64 }

// saveTwins inherits the twins only from the immediate predecessor. A daemon of release 0.6 leaves them in the store without updating them.
func (c *conn) saveTwins(savedBy uint64) error {
	b, ok := c.backend.(generationCounter)
	if !ok {
		return nil
	}
	err := c.twins.SaveTo(c.saved.store, savedTwins, savedBy+1 == b.Generation())
	c.saved.put(savedKey{kind: savedTwinsGeneration}, b.Generation())
	return err
}
