//go:build linux

package kernel

import (
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Neither mmap(2) nor a page fault refreshes the kernel's size of a file, and
// writeback drops what lies beyond that size. So when a READ is the first to learn
// that another mount has extended the file, the size is raised before its reply.
//
// Writeback also zeroes what lies beyond that size in the last page, and those zeros would later look like
// stores. So the size is raised too if a READ has data there, as it has while an append is being answered.

// observeGrowth sets call.raiseTo if the answer to a page cache READ shows a
// larger size than any before, and the file may have a writable mapping.
func (c *conn) observeGrowth(call *Call, op core.ReadFile, a *core.Answer) {
	plan, ok := a.Result.(*core.FilePlan)
	if !ok {
		return
	}
	stalePages := c.sequencer.hasDrops(op.Ino)
	c.nodes.update(c.node(op.Ino), func(n *node) {
		v := &n.view
		if !n.mappable {
			return
		}
		isOwnWrite := func(end uint64) bool { return call.thread == v.changer && end <= v.writtenTo }
		if end := dataEnd(op.Off, plan.Pieces); end > v.minSize && !isOwnWrite(end) && v.sizeAfterPending(end) == end {
			call.raiseTo = end
		}
		if plan.Attr.Size <= v.size || plan.Attr.Ctime < v.ctime {
			return
		}
		if stalePages && op.Off+uint64(op.Len) < v.size {
			return // a larger size would expose the zero padding of a stale last page
		}
		call.raiseTo = plan.Attr.Size
		v.size, v.ctime, v.remoteChangeAt = plan.Attr.Size, plan.Attr.Ctime, coarseNow()
		if v.stale != nil {
			v.stale = new(*v.stale)
			v.stale.attr.Size = v.size
		}
	})
}

// dataEnd returns the end of the last piece that is no hole, or 0. The pieces begin at the offset at.
func dataEnd(at uint64, pieces []core.Piece) (end uint64) {
	for _, p := range pieces {
		at += uint64(p.Len)
		if p.Block != nil || p.Data != nil {
			end = at
		}
	}
	return end
}

// raiseDuringRead returns when the kernel has the size. It cannot wait for the
// raise to finish: after setting the size, that may block on a page which the
// READ keeps locked. Nor can it wait for an earlier resize, for the same reason.
func (c *conn) raiseDuringRead(ino meta.Ino, size uint64) {
	var thread atomic.Int64
	var set atomic.Bool
	started := c.goNotify(func() {
		c.resizes.join(ino)
		defer c.resizes.end(ino)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread.Store(int64(unix.Gettid()))
		c.raiseSizeThen(ino, size, func() { set.Store(true) })
		set.Store(true)
	})
	for start := time.Now(); started && !set.Load() && time.Since(start) < briefWait; nanosleep(fastPoll) {
		if tid := thread.Load(); tid != 0 && sleepsInKernel(tid) {
			return
		}
	}
}
