//go:build linux

package kernel

import (
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// observeData tracks page cache reads, writes and truncations, and registers
// drops for the pages that they make stale.
func (c *conn) observeData(call *Call, a *core.Answer) {
	switch op := call.op.(type) {
	case core.ReadFile:
		if !op.Direct {
			c.observeGrowth(call, op, a)
			c.nodes.update(c.node(op.Ino), func(n *node) {
				n.paged, call.mappable = true, n.mappable
				if n.mappable && n.mapping == mappingUnknown {
					n.mapping = mappingFaulted
				}
				n.view.padded = n.view.padded || op.Off+uint64(op.Len) > n.view.minSize
			})
		}
	case core.Flush:
		c.nodes.update(c.node(op.Ino), func(n *node) { n.view.noteThreadReturned(call.thread) })
	case core.WriteFile:
		if !op.Writeback {
			c.observeWrite(call, op, a)
		}
	case *meta.SetAttr:
		if op.Set&meta.SetSize != 0 && c.nodes.get(c.node(op.Ino)).paged {
			c.sequencer.dropAfterReply(call, op.Ino, pageSpan(op.Size, endOfFile))
		}
		c.observeForced(call, a)
	case *meta.Fallocate:
		c.observeFallocate(call, op, a)
	case *meta.Clone:
		c.observeClone(call, op, a)
	case *meta.Link:
		c.observeForced(call, a)
	}
}

// observeForced tracks an answer whose size the kernel applies unconditionally,
// whatever pages it has cached.
func (c *conn) observeForced(call *Call, a *core.Answer) {
	for attr := range replyAttrs(call.op, a) {
		v := c.nodes.update(c.node(attr.Ino), func(n *node) { n.view.noteThreadReturned(call.thread) }).view
		if v.cachedReader && v.minSize < sizeOf(attr) && (!a.Local || v.mayBeTooSmall()) {
			call.raiseTo = attr.Size
		}
	}
}

// observeWrite tracks a write(2). When the writer runs again, the kernel raises
// its size from its own idea of the offset, even if the bytes were written
// elsewhere.
func (c *conn) observeWrite(call *Call, op core.WriteFile, a *core.Answer) {
	r, ok := a.Result.(*meta.AttrResult)
	if !ok {
		return
	}
	end, size := op.Off+uint64(len(op.Data)), max(r.Attr.Size, writeOffset(op, r)+uint64(len(op.Data)))
	n := c.nodes.update(c.node(op.Ino), func(n *node) {
		v := &n.view
		call.exposesPadding = call.direct && v.padded && end > v.minSize
		v.padded = v.padded && !call.exposesPadding
		if call.direct && v.cachedReader && max(v.minSize, v.writtenTo) < end && end < size {
			call.raiseTo, v.size = size, max(v.size, size)
		}
		v.ctime = max(v.ctime, r.Attr.Ctime)
		v.noteExtend(call, end, size)
	})
	// The kernel dropped its pages before a direct write, but a read since then
	// may have cached the old content again.
	if _, s, ok := pagesToDrop(op, a); ok && call.direct && n.paged {
		if call.exposesPadding {
			s.End = endOfFile
		}
		c.sequencer.dropAfterReply(call, op.Ino, s)
	}
}

// dropBeforeReply carries out the drop of a direct write before its reply. The
// reply makes the kernel raise its size, and readers would mistake the zero
// padding after the old end for data.
func (c *conn) dropBeforeReply(call *Call) {
	c.attrInvals.flush(c.invalAttrs)
	if d := c.sequencer.onWritten(call); d != nil { // invalidations no longer wait for the reply: see syncKernelInode
		c.scheduleDrops(d.ino, d)
		c.awaitDropsBriefly(d.ino)
	}
}

// raiseBeforeReply gives the kernel the true size, after the drops, before the
// reply to this mount's change of a file that another mount has extended.
// Otherwise a concurrent read could end at this mount's write, where the file
// never ended, or mistake the zero padding of a stale page for data.
func (c *conn) raiseBeforeReply(call *Call, ino meta.Ino) {
	c.dropBeforeReply(call)
	withBriefTimeout(func(brief *Call) {
		if !c.awaitDrops(brief, ino) {
			return
		}
		c.runResize(brief, ino, func() {
			if c.viewOf(ino).probeMustWait() { // truncated meanwhile; the reply undoes that anyway
				c.notifySize(c.node(ino), call.raiseTo)
			} else {
				c.raiseSize(ino, call.raiseTo)
			}
		})
	})
}

// syncKernelInode runs between the answer to a request for attributes and its
// reply. Afterwards, even if the kernel discards the reply, it has no unleased
// pages (C6), its mode and owner are current, and its size is not too small. If
// reading is set, for read(2) and lseek(2), the size is not too large either.
//
// If there was any work to do, the answer is no longer ordered with
// invalidations and must get no cache timeout; late reports that. ok is false
// if the request was cancelled.
func (c *conn) syncKernelInode(call *Call, a *meta.Attr, reading bool) (late, ok bool) {
	ino, size := a.Ino, sizeOf(a)
	v := c.viewOf(ino)
	if !v.needsProbe(reading) && (!v.mayBeTooSmall() && !c.sequencer.hasDrops(ino) || c.needsReply(ino, reading)) {
		return false, true
	}
	// Each step may wait for a page that a READ has locked. That READ may wait
	// for the servers, which may wait for an invalidation, which must not wait
	// for this reply.
	c.sequencer.markUnanswered(call)
	if v.superseded && (v.needsProbe(reading) || reading && v.loweredAt != 0) {
		c.awaitApplied(ino, v.changer)
	}
	if v.needsProbe(reading) {
		switch err := c.forceRevalidate(call, a); {
		case errs.Is(err, errs.Interrupted):
			return true, false
		case err != nil:
			c.onProbeFailed(ino, reading, err)
		}
	}
	if c.needsReply(ino, reading) {
		return true, true
	}
	if !c.awaitDrops(call, ino) {
		return true, false
	}
	// Raise only to this answer's size: a later answer has its own drops.
	return true, size <= c.viewOf(ino).minSize || c.runResize(call, ino, func() { c.raiseSize(ino, size) })
}

// needsReply reports whether only the reply can give the kernel a new mode or
// owner, because probes fail. Drops and raises would make the kernel discard
// the reply, so they are left to readers.
func (c *conn) needsReply(ino meta.Ino, reading bool) bool {
	return !reading && c.viewOf(ino).probeFailedAt.within(settleTime) && !c.sequencer.hasLockers(ino)
}

func (c *conn) viewOf(ino meta.Ino) attrView { return c.nodes.get(c.node(ino)).view }

// resizeTable holds the inodes with a raise or probe in progress. An inode has
// one at a time, because each may block a thread; but see join.
type resizeTable struct {
	mu sync.Mutex // guards m; a leaf
	m  map[meta.Ino]resize
}

type resize struct {
	done    chan struct{} // closed when all members have ended
	members int
}

// begin registers a resize, unless the inode has one in progress.
func (r *resizeTable) begin(ino meta.Ino) (done <-chan struct{}, begun bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if begun = r.m[ino].members == 0; begun {
		r.joinLocked(ino)
	}
	return r.m[ino].done, begun
}

// join registers a raise beside the resize in progress, if there is one.
func (r *resizeTable) join(ino meta.Ino) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.joinLocked(ino)
}

func (r *resizeTable) joinLocked(ino meta.Ino) {
	x := r.m[ino]
	if x.members == 0 {
		x.done = make(chan struct{})
	}
	x.members++
	r.m[ino] = x
}

func (r *resizeTable) end(ino meta.Ino) {
	r.mu.Lock()
	defer r.mu.Unlock()
	x := r.m[ino]
	x.members--
	r.m[ino] = x
	if x.members == 0 {
		close(x.done)
		delete(r.m, ino)
	}
}

// pending returns the channel of the resize in progress, or nil.
func (r *resizeTable) pending(ino meta.Ino) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.m[ino].done
}

// await returns when the resize in progress has ended, or has taken so long
// that it must have set the size and be waiting for a page, perhaps one that
// needs the caller's reply.
func (r *resizeTable) await(ino meta.Ino) {
	if done := r.pending(ino); done != nil {
		select {
		case <-done:
		case <-time.After(briefWait):
		}
	}
}

// runResize runs f once no other resize of the inode is in progress. It returns
// false if the request was cancelled, in which case f may still run.
func (c *conn) runResize(call *Call, ino meta.Ino, f func()) bool {
	for {
		done, begun := c.resizes.begin(ino)
		if begun && !c.goNotify(func() {
			defer c.resizes.end(ino)
			f()
		}) {
			c.resizes.end(ino) // the connection has ended
		}
		select {
		case <-done:
			if begun {
				return true
			}
		case <-call.cancel:
			return false
		}
	}
}

// raiseSize raises the kernel's size to size, or to what truncations have left
// of it. Truncations that are answered from now on wait for it: see
// beforeTruncation.
func (c *conn) raiseSize(ino meta.Ino, size uint64) { c.raiseSizeThen(ino, size, func() {}) }

// raiseSizeThen is like raiseSize. If it sets the size, it calls set before it
// waits for pages.
func (c *conn) raiseSizeThen(ino meta.Ino, size uint64, set func()) {
	id := c.node(ino)
	v := c.nodes.get(id).view
	if size = min(size, v.size); size <= v.minSize {
		return
	}
	c.notifySize(id, size)
	set()
	// NOTIFY_STORE leaves an empty page behind. A reader that finds it keeps it
	// while it is filled, and would then read it with a later size.
	c.dropPages(ino, []span{pageSpan(size-1, 1)}, nil)
	c.nodes.update(id, func(n *node) {
		n.view.minSize = max(n.view.minSize, n.view.sizeAfterPending(min(size, n.view.size)))
	})
}

// beforeTruncation delays the reply to a truncation while an earlier size,
// which would undo it, is being sent to the kernel. If the truncation extends
// the file, the size is raised first. Otherwise Linux would zero its pages from
// the old end on, visibly to readers and over what other mounts wrote there.
// late is as for syncKernelInode.
func (c *conn) beforeTruncation(call *Call, ino meta.Ino) (late bool) {
	if call.raiseTo == 0 && c.resizes.pending(ino) == nil {
		return false
	}
	c.attrInvals.flush(c.invalAttrs)
	c.sequencer.markUnanswered(call)
	withBriefTimeout(func(brief *Call) { c.runResize(brief, ino, func() { c.raiseSize(ino, call.raiseTo) }) })
	return true
}

// notifySize makes the kernel's size of a file at least size, which must be
// positive. NOTIFY_STORE is the only message that does so unconditionally, and
// it must carry a byte. Any byte could overwrite a newer one in a page, so the
// data pointer is nil: the kernel sets the size and then fails to copy.
func (c *conn) notifySize(node, size uint64) {
	c.stats.notifications.Inc()
	head := storeMessage(node, size-1, 1)
	parts := [2]unix.Iovec{{Base: &head[0]}}
	parts[0].SetLen(len(head))
	parts[1].SetLen(1)
	_, _, errno := unix.Syscall(unix.SYS_WRITEV, uintptr(c.dev.FD()), uintptr(unsafe.Pointer(&parts)),
		uintptr(len(parts)))
	if errno != syscall.EFAULT && errno != syscall.ENOENT && !c.isDead() && !c.dev.Aborting() {
		c.log.Error("fuse: the kernel did not accept a file size update; reads may end early", "node", node, "err", errno)
	}
}
