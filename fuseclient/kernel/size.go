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

// observeData follows reads into pages, own writes and truncations, and leaves drops
// for the pages that these outdate.
func (c *conn) observeData(call *Call, a *core.Answer) {
	switch op := call.op.(type) {
	case core.ReadFile:
		if !op.Direct {
			c.observeGrowth(call, op, a)
			c.nodes.update(c.node(op.Ino), func(n *node) {
				n.paged = true
				n.view.padded = n.view.padded || op.Off+uint64(op.Len) > n.view.floor
			})
		}
	case core.Flush:
		c.nodes.update(c.node(op.Ino), func(n *node) { n.view.returned(call.thread) })
	case core.WriteFile:
		if !op.Writeback {
			c.observeWrite(call, op, a)
		}
	case *meta.SetAttr:
		if op.Set&meta.SetSize != 0 && c.nodes.get(c.node(op.Ino)).paged {
			c.led.refilled(call, op.Ino, pages(op.Size, endless))
		}
		c.observeForced(call, a)
	case *meta.Fallocate:
		c.observeFallocate(call, op, a)
	case *meta.Link:
		c.observeForced(call, a)
	}
}

// observeForced follows an answer whose size the kernel takes whatever pages it has.
func (c *conn) observeForced(call *Call, a *core.Answer) {
	for attr := range shown(call.op, a) {
		v := c.nodes.update(c.node(attr.Ino), func(n *node) { n.view.returned(call.thread) }).view
		if v.read && v.floor < sizeOf(attr) && (!a.Local || v.lags()) {
			call.beyond = attr.Size
		}
	}
}

// observeWrite follows a write(2). The kernel raises its size by its own idea of
// the offset, even if the bytes went elsewhere, when the writer runs again.
func (c *conn) observeWrite(call *Call, op core.WriteFile, a *core.Answer) {
	r, ok := a.Result.(*meta.AttrResult)
	if !ok {
		return
	}
	end, size := op.Off+uint64(len(op.Data)), max(r.Attr.Size, offsetOf(op, r)+uint64(len(op.Data)))
	n := c.nodes.update(c.node(op.Ino), func(n *node) {
		v := &n.view
		call.uncovers = call.direct && v.padded && end > v.floor
		v.padded = v.padded && !call.uncovers
		if call.direct && v.read && max(v.floor, v.wrote) < end && end < size {
			call.beyond, v.size = size, max(v.size, size)
		}
		v.ctime = max(v.ctime, r.Attr.Ctime)
		v.extend(call, end, size)
	})
	// The kernel dropped its pages before a direct write; whoever read since has
	// brought them back as they were.
	if _, s, ok := leaves(op, a); ok && call.direct && n.paged {
		if call.uncovers {
			s.end = endless
		}
		c.led.refilled(call, op.Ino, s)
	}
}

// dropFirst carries out the drop of a direct write before its reply, upon which the
// kernel raises its size: readers would take the zeros behind the old end for data.
func (c *conn) dropFirst(call *Call) {
	c.outdated.flush(c.forgetAttrs)
	if d := c.led.written(call); d != nil { // nothing waits for the reply now: see catchUp
		c.release(d.ino, d)
		c.awaitDropsBriefly(d.ino)
	}
}

// raiseFirst gives the kernel the true size, after the drops, before the reply to an own
// change of a file that others have extended. A read that is under way would otherwise
// end with an own write, where the file never did, or take zeros in an old page for data.
func (c *conn) raiseFirst(call *Call, ino meta.Ino) {
	c.dropFirst(call)
	briefly(func(brief *Call) {
		if !c.awaitDrops(brief, ino) {
			return
		}
		c.resize(brief, ino, func() {
			if c.viewOf(ino).waits() { // cut meanwhile; the reply undoes that in any case
				c.raiseSize(c.node(ino), call.beyond)
			} else {
				c.raise(ino, call.beyond)
			}
		})
	})
}

// catchUp follows the answer to a request for attributes. Whatever becomes of its
// reply, the kernel then has no pages that no lease covers (C6), its mode and owner are
// right, and its size is not too small; nor too large if reading: the request is of
// read(2) or lseek(2).
//
// If there was anything to do, the answer has lost its place among the
// invalidations and must get no lifetime (late). ok is false when the request was
// cancelled.
func (c *conn) catchUp(call *Call, a *meta.Attr, reading bool) (late, ok bool) {
	ino, size := a.Ino, sizeOf(a)
	v := c.viewOf(ino)
	if !v.doubted(reading) && (!v.lags() && !c.led.dropping(ino) || c.needsReply(ino, reading)) {
		return false, true
	}
	// All steps may wait for a page that a READ keeps locked, and that for the
	// servers, which may wait for all replies that are answered.
	c.led.begin(call)
	if v.passed && (v.doubted(reading) || reading && v.lowered != 0) {
		c.awaitApplied(ino, v.changer)
	}
	if v.doubted(reading) {
		switch err := c.dispel(call, a); {
		case errs.Is(err, errs.Interrupted):
			return true, false
		case err != nil:
			c.giveUp(ino, reading, err)
		}
	}
	if c.needsReply(ino, reading) {
		return true, true
	}
	if !c.awaitDrops(call, ino) {
		return true, false
	}
	// Not beyond the size of this answer: a later one has drops of its own.
	return true, size <= c.viewOf(ino).floor || c.resize(call, ino, func() { c.raise(ino, size) })
}

// needsReply reports whether nothing but the reply can bring the kernel a new mode or
// owner. Drops and raises would have it discarded, and are left to readers.
func (c *conn) needsReply(ino meta.Ino, reading bool) bool {
	return !reading && c.viewOf(ino).unsure.within(settleTime) && !c.led.obstructed(ino)
}

func (c *conn) viewOf(ino meta.Ino) view { return c.nodes.get(c.node(ino)).view }

// resizes are the inodes that have a raise or a probe under way, each with a channel
// that is closed at its end. There is one at a time, for it may block a thread.
type resizes struct {
	mu sync.Mutex // guards m; a leaf
	m  map[meta.Ino]chan struct{}
}

// begin enters one, unless there is another.
func (r *resizes) begin(ino meta.Ino) (done <-chan struct{}, begun bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if begun = r.m[ino] == nil; begun {
		r.m[ino] = make(chan struct{})
	}
	return r.m[ino], begun
}

func (r *resizes) end(ino meta.Ino) {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.m[ino])
	delete(r.m, ino)
}

// of returns nil if there is none.
func (r *resizes) of(ino meta.Ino) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.m[ino]
}

// await returns when the one under way is over, or has taken so long that it must have
// set the size, and waits for a page: perhaps for the caller's reply.
func (r *resizes) await(ino meta.Ino) {
	if done := r.of(ino); done != nil {
		select {
		case <-done:
		case <-time.After(briefWait):
		}
	}
}

// resize runs f in its turn among an inode's resizes. It reports false when the request
// was cancelled; f may still run then.
func (c *conn) resize(call *Call, ino meta.Ino, f func()) bool {
	for {
		done, own := c.resizes.begin(ino)
		if own && !c.note(func() {
			defer c.resizes.end(ino)
			f()
		}) {
			c.resizes.end(ino) // the connection is over
		}
		select {
		case <-done:
			if own {
				return true
			}
		case <-call.cancel:
			return false
		}
	}
}

// raise brings the kernel's size up to size, or to what truncations have left of it.
// Those that are answered from now on wait for it: see beforeTruncation.
func (c *conn) raise(ino meta.Ino, size uint64) { c.raiseThen(ino, size, func() {}) }

// raiseThen is raise; if it sets the size, it calls set before it waits for pages.
func (c *conn) raiseThen(ino meta.Ino, size uint64, set func()) {
	id := c.node(ino)
	v := c.nodes.get(id).view
	if size = min(size, v.size); size <= v.floor {
		return
	}
	c.raiseSize(id, size)
	set()
	// Who finds the empty page that this leaves holds on to it while it
	// is filled, and would read it by the size of a later moment.
	c.dropPages(ino, []span{pages(size-1, 1)}, nil)
	c.nodes.update(id, func(n *node) {
		n.view.floor = max(n.view.floor, n.view.lasting(min(size, n.view.size)))
	})
}

// beforeTruncation keeps the reply to one back while a size from before is on its way
// to the kernel, and would undo it. One that extends the file has the size raised first:
// else Linux fills its pages with zeros from the end that it knew, under the eyes of
// readers, and over what others have written there. late is as with catchUp.
func (c *conn) beforeTruncation(call *Call, ino meta.Ino) (late bool) {
	if call.beyond == 0 && c.resizes.of(ino) == nil {
		return false
	}
	c.outdated.flush(c.forgetAttrs)
	c.led.begin(call)
	briefly(func(brief *Call) { c.resize(brief, ino, func() { c.raise(ino, call.beyond) }) })
	return true
}

// raiseSize makes the kernel's size of a file at least size, which is above 0.
//
// NOTIFY_STORE is the only message that does so unconditionally, and it must bring
// a byte. Any byte might overwrite a newer one in a page, so its address is none:
// the kernel sets the size, and then fails to copy.
func (c *conn) raiseSize(node, size uint64) {
	c.stats.notifications.Inc()
	head := storeMessage(node, size-1, 1)
	parts := [2]unix.Iovec{{Base: &head[0]}}
	parts[0].SetLen(len(head))
	parts[1].SetLen(1)
	_, _, errno := unix.Syscall(unix.SYS_WRITEV, uintptr(c.dev.FD()), uintptr(unsafe.Pointer(&parts)), uintptr(len(parts)))
	if errno != syscall.EFAULT && errno != syscall.ENOENT && !c.isDead() && !c.dev.Aborted() {
		c.log.Error("fuse: the kernel did not accept a file size update; reads may end early", "node", node, "err", errno)
	}
}
