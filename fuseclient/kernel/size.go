package kernel

import (
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// fileView is what the kernel has been shown of a regular file, and what it can be
// counted on to have kept of that.
//
// Reads through the page cache, mappings and SEEK_END go by the size in the
// kernel's inode. They ask for it first; but Linux discards the reply if anything
// touched the inode since the request began, an invalidation included, and goes on
// with the size that it had, however old (decision 0018).
type fileView struct {
	size   uint64 // as of the last answer, bytes
	floor  uint64 // the kernel's size is not below it
	low    uint64 // to which the reply of lowered sets it
	wrote  uint64 // to which own writes have raised it, once writer has run again
	writer uint32 // thread of the last one
	access access

	cut     moment // others were seen to have made the file smaller
	reowned moment // others were seen to have changed access
	lowered moment // a reply left that may lower the kernel's size when it is applied

	padded   bool // a page may have zeros where the file ended
	followed bool // the fields above count
}

// access is what the kernel checks permissions against.
type access struct{ mode, uid, gid uint32 }

func accessOf(a *meta.Attr) access { return access{a.Mode, a.UID, a.GID} }

// moment is a time in whole seconds of this process, for what is kept of each
// inode; 0 is never.
type moment uint32

var processStart = time.Now()

func thisMoment() moment { return moment(time.Since(processStart)/time.Second) + 1 }

// within reports whether m was at most d ago, or a second more.
func (m moment) within(d time.Duration) bool {
	return m != 0 && time.Duration(thisMoment()-m)*time.Second <= d
}

const (
	// applyTime is how long a thread may take to apply the reply that woke it.
	applyTime = time.Second
	// settleTime is how long after a change of others the kernel may still lack it,
	// having discarded replies: several lifetimes, each of which ends in a lookup.
	settleTime = 3 * longestLife
)

// give enters attributes of which the kernel may make a new inode.
func (v *fileView) give(a *meta.Attr) {
	switch {
	case v.followed:
		v.limit(a.Size)
	case a.IsRegular():
		*v = fileView{size: a.Size, floor: a.Size, access: accessOf(a), followed: true}
	}
}

// show enters the attributes in the answer to op.
func (v *fileView) show(a *meta.Attr, op any) {
	if !v.followed {
		return
	}
	_, set := op.(*meta.SetAttr)
	switch op.(type) { // replies to these the kernel never discards
	case *meta.SetAttr:
		v.lowered, v.low = thisMoment(), a.Size // none from before counts after it
	case *meta.Link, *meta.Make:
		v.lower(a.Size)
	}
	if !set && a.Size < v.size {
		v.lower(a.Size)
		v.cut = thisMoment()
	}
	if !set && accessOf(a) != v.access {
		v.reowned = thisMoment()
	}
	v.limit(a.Size)
	v.size, v.access = a.Size, accessOf(a)
}

// limit notes that the kernel is told of a size, and may take it.
func (v *fileView) limit(size uint64) { v.floor, v.wrote = min(v.floor, size), min(v.wrote, size) }

// returned notes a request of a thread that is no WRITE: its write(2) is over.
func (v *fileView) returned(thread uint32) {
	if thread != 0 && thread == v.writer {
		v.floor = max(v.floor, v.wrote)
	}
}

// lower notes a reply that may set the kernel's size at any time from now.
func (v *fileView) lower(size uint64) { v.low, v.lowered = v.lasting(size), thisMoment() }

// lasting returns how much of a size the replies that are under way leave.
func (v fileView) lasting(size uint64) uint64 {
	if v.lowered.within(applyTime) {
		return min(size, v.low)
	}
	return size
}

// lags reports whether the kernel's size may be too small.
func (v fileView) lags() bool { return v.floor < v.size }

// exceeds reports whether the kernel's size may be too large. Only a reply that it
// keeps mends that.
func (v fileView) exceeds() bool { return v.cut.within(settleTime) }

// misjudges reports whether the kernel may check permissions by an old mode or owner.
// Only a reply that it keeps mends that.
func (v fileView) misjudges() bool { return v.reowned.within(settleTime) }

// observeData follows reads into pages, own writes and truncations, and leaves drops
// for the pages that these outdate.
func (c *conn) observeData(call *Call, a *core.Answer) {
	switch op := call.op.(type) {
	case core.ReadFile:
		if !op.Direct {
			c.nodes.update(c.node(op.Ino), func(n *node) {
				n.paged = true
				n.file.padded = n.file.padded || op.Off+uint64(op.Len) > n.file.floor
			})
		}
	case core.Flush:
		c.nodes.update(c.node(op.Ino), func(n *node) { n.file.returned(call.thread) })
	case core.WriteFile:
		if !op.Writeback {
			c.observeWrite(call, op, a)
		}
	case *meta.SetAttr:
		if op.Set&meta.SetSize != 0 && c.nodes.get(c.node(op.Ino)).paged {
			c.led.refilled(call, op.Ino, pages(op.Size, endless))
		}
	}
}

// observeWrite follows a write(2). The kernel raises its size by its own idea of
// the offset, even if the bytes went elsewhere, when the writer runs again.
func (c *conn) observeWrite(call *Call, op core.WriteFile, a *core.Answer) {
	end := op.Off + uint64(len(op.Data))
	n := c.nodes.update(c.node(op.Ino), func(n *node) {
		v := &n.file
		call.uncovers = call.direct && v.padded && end > v.floor
		v.padded = v.padded && !call.uncovers
		v.size, v.lowered = max(v.size, end), 0 // it has the inode's lock: SETATTR and LINK are over
		v.wrote, v.writer = max(v.wrote, end), call.thread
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

// catchUp follows the answer to a request for attributes. Whatever becomes of its
// reply, the kernel then has no pages that no lease covers (C6), and its size is not
// too small. reading says that the request is of read(2) or lseek(2).
//
// If there was anything to do, the answer has lost its place among the
// invalidations and must get no lifetime (late). ok is false when the request was
// cancelled.
func (c *conn) catchUp(call *Call, a *meta.Attr, reading bool) (late, ok bool) {
	ino := a.Ino
	v := c.nodes.get(c.node(ino)).file
	switch {
	case !v.lags() && !c.led.dropping(ino):
		return false, true
	case !reading && !v.lags() && v.exceeds(), !reading && v.misjudges() && !c.led.obstructed(ino):
		return false, true // what follows would have the reply discarded
	}
	// Both steps may wait for a page that a READ keeps locked, and that for the
	// servers, which may wait for all replies that are answered.
	c.led.begin(call)
	// Not beyond the size of this answer: a later one has drops of its own.
	return true, c.awaitDrops(call, ino) && (a.Size <= v.floor || c.awaitRaise(call, ino, a.Size))
}

// raises are the inodes whose size is being raised, each with a channel that is
// closed at the end. There is one at a time, for it may block a thread.
type raises struct {
	mu sync.Mutex // guards m; a leaf
	m  map[meta.Ino]chan struct{}
}

// begin enters a raise, unless there is one.
func (r *raises) begin(ino meta.Ino) (done <-chan struct{}, begun bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if begun = r.m[ino] == nil; begun {
		r.m[ino] = make(chan struct{})
	}
	return r.m[ino], begun
}

func (r *raises) end(ino meta.Ino) {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.m[ino])
	delete(r.m, ino)
}

// of returns nil if there is none.
func (r *raises) of(ino meta.Ino) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.m[ino]
}

// awaitRaise has the kernel's size raised. It reports false when the request was
// cancelled.
func (c *conn) awaitRaise(call *Call, ino meta.Ino, size uint64) bool {
	for {
		done, own := c.raises.begin(ino)
		if own && !c.note(func() {
			defer c.raises.end(ino)
			c.raise(ino, size)
		}) {
			c.raises.end(ino) // the connection is over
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
// Those that are answered from now on wait for it: see afterRaise.
func (c *conn) raise(ino meta.Ino, size uint64) {
	id := c.node(ino)
	v := c.nodes.get(id).file
	if size = min(size, v.size); size <= v.floor {
		return
	}
	c.raiseSize(id, size)
	if !v.exceeds() {
		// Who finds the empty page that this leaves holds on to it while it
		// is filled, and would read it by the size of a later moment.
		c.dropPages(ino, []span{pages(size-1, 1)}, nil)
	}
	c.nodes.update(id, func(n *node) {
		n.file.floor = max(n.file.floor, n.file.lasting(min(size, n.file.size)))
	})
}

// afterRaise keeps the reply to a truncation back while a size from before is on its
// way to the kernel, and would undo it. late is as with catchUp.
func (c *conn) afterRaise(call *Call, ino meta.Ino) (late bool) {
	done := c.raises.of(ino)
	if done == nil {
		return false
	}
	c.outdated.flush(c.forgetAttrs)
	c.led.begin(call)
	select {
	case <-done:
	case <-time.After(applyTime): // it has set the size, and waits for a page: perhaps for this reply
	}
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
	_, _, errno := unix.Syscall(unix.SYS_WRITEV, uintptr(c.dev.fd), uintptr(unsafe.Pointer(&parts)), uintptr(len(parts)))
	if errno != syscall.EFAULT && errno != syscall.ENOENT && !c.isDead() && !c.dev.ended() {
		c.log.Error("fuse: the kernel did not take the size of a file; reads may end early", "node", node, "err", errno)
	}
}
