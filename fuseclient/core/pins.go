package core

import (
	"math"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

const (
	pinsPerReclaim = 4096
	pinsPerUnpin   = 1024
)

// pin counts the references to one inode on both sides. kernel is the kernel's
// lookup count, which FORGET decrements. replies is the number of entry replies
// that the server has counted on this stream; one Unpin returns them all when
// the kernel has no reference left.
type pin struct {
	kernel  uint64
	replies uint32
	implied bool // a reply under the blanket lease has returned the inode, and was not counted
	isFile  bool // the inode is known not to be a directory
	opened  bool // the kernel has opened its inode, and so may have pages
}

// isHeld reports whether the servers keep the inode for this session.
func (p pin) isHeld() bool { return p.replies > 0 || p.implied }

// pins is the table of inodes that the servers must keep for this session, even
// if they are unlinked.
type pins struct {
	c *Client

	reportsForgotten bool // the servers understand meta.LogRecord.Forgotten

	table btree.Map[meta.Ino, pin]
	// declared is set once the server has this session's counts on the current
	// stream, so that changes must be sent to it. Until then, the coming
	// Reclaim covers them.
	declared    bool
	unpinQueue  []meta.Pin
	flushAt     Time
	lastUnpinAt Time // when the last Unpin was sent
}

// pinFromReply counts an entry reply from the server. delivered says whether it
// reaches the kernel.
func (pt *pins) pinFromReply(a *meta.Attr, delivered bool) {
	ino := a.Ino
	p, _ := pt.table.Get(ino)
	p.isFile = !a.IsDir()
	if pt.c.blanket.confirmed {
		p.implied = true
	} else {
		p.replies++
	}
	if delivered {
		p.kernel++
	}
	pt.table.Set(ino, p)
	if p.kernel == 0 {
		pt.unpinIfUnused(ino)
	}
}

// pinLocal counts an entry that was answered from the cache. The servers pin
// the inode already.
func (pt *pins) pinLocal(ino meta.Ino) {
	p, _ := pt.table.Get(ino)
	p.kernel++
	pt.table.Set(ino, p)
}

func (pt *pins) forget(ino meta.Ino, n uint64) {
	p, ok := pt.table.Get(ino)
	if !ok {
		return
	}
	p.kernel -= min(p.kernel, n)
	p.opened = p.opened && p.kernel > 0
	pt.table.Set(ino, p)
	if p.kernel == 0 {
		pt.c.leases.releasedPages.Delete(ino)
		pt.c.wb.onKernelForget(ino)
		pt.unpinIfUnused(ino)
	}
}

// unpinIfUnused releases an inode's pin unless the kernel, an open file,
// unpublished data or a lease needs it.
func (pt *pins) unpinIfUnused(ino meta.Ino) {
	p, ok := pt.table.Get(ino)
	if !ok || p.kernel != 0 {
		return
	}
	if f, ok := pt.c.wb.files.Get(ino); ok && f.inUse() {
		return
	}
	if n := pt.c.leases.nodeOf(ino); n != nil && (n.lease > meta.LeaseNone || n.lastSeq > pt.c.log.acked) {
		pt.c.leases.queueReleaseIfUnlinked(n)
		return // answers from the cache create kernel references, which need the pin
	}
	pt.table.Delete(ino)
	if !pt.declared || p.replies == 0 {
		return
	}
	pt.unpinQueue = append(pt.unpinQueue, meta.Pin{Ino: ino, Count: p.replies})
	if pt.flushAt == 0 {
		pt.flushAt = pt.c.now + unpinDelay
	}
}

// isForgotten reports whether a record removes the last name of an inode that neither the kernel
// nor anything after the record uses, so that the servers may delete the inode with its name.
func (pt *pins) isForgotten(r *record) bool {
	if r.removed == 0 || !pt.reportsForgotten {
		return false
	}
	p, _ := pt.table.Get(r.removed)
	_, hasFileState := pt.c.wb.files.Get(r.removed)
	n := pt.c.leases.nodeOf(r.removed)
	return p.kernel == 0 && !hasFileState && n != nil && n.lastSeq == r.seq && n.mutating == 0
}

// oldestServerRequest returns when the oldest request arrived that waits for the servers. Its reply may
// still give the kernel an inode whose name was removed after that time.
func (c *Client) oldestServerRequest() Time {
	oldest := Time(math.MaxInt64)
	c.reqs.Scan(func(_ ReqID, r *request) bool {
		if r.op != nil {
			oldest = min(oldest, r.arrivedAt)
		}
		return true
	})
	return oldest
}

// flushUnpins sends the queued unpins if they are due or fill a frame. The
// caller sets now if it is about to send another frame anyway.
func (pt *pins) flushUnpins(now bool) {
	if pt.c.ses.phase != phaseReady || len(pt.unpinQueue) == 0 {
		return
	}
	due := now || pt.c.now >= pt.flushAt
	for len(pt.unpinQueue) >= pinsPerUnpin || due && len(pt.unpinQueue) > 0 {
		n := min(len(pt.unpinQueue), pinsPerUnpin)
		pt.c.send(&meta.Unpin{Pins: pt.unpinQueue[:n:n]})
		pt.unpinQueue = pt.unpinQueue[n:]
		pt.lastUnpinAt = pt.c.now
	}
	if len(pt.unpinQueue) == 0 {
		pt.unpinQueue, pt.flushAt = nil, 0
	}
}

// streamDown drops the queued unpins, because the next Reclaim replaces all
// counts.
func (pt *pins) streamDown() {
	pt.declared = false
	pt.unpinQueue, pt.flushAt = nil, 0
}

// reclaim declares the session's pins, leases, locks and credit on a new
// stream. The server's pin counts restart from exactly these values.
func (pt *pins) reclaim() {
	pt.declared = true
	pt.recount()
	frame := &meta.Reclaim{}
	if pt.c.blanket.held {
		frame.Leases = append(frame.Leases, meta.Grant{Ino: meta.EveryInode, Kind: meta.LeaseRead})
	}
	pt.table.Scan(func(ino meta.Ino, p pin) bool {
		if len(frame.Pins) == pinsPerReclaim {
			pt.c.send(frame)
			frame = &meta.Reclaim{}
		}
		if k := pt.resentMakes(ino); k < p.replies {
			frame.Pins = append(frame.Pins, meta.Pin{Ino: ino, Count: p.replies - k})
		}
		return true
	})
	pt.c.ses.presentProofs()
	frame = pt.c.locks.reclaimLocks(pt.reclaimLeases(frame))
	pt.c.ops.inFlight.Scan(func(id meta.OpID, o *op) bool {
		if !o.read {
			frame.Open = append(frame.Open, id)
		}
		return true
	})
	frame.Held = pt.c.credit.outstanding()
	frame.Last = true
	pt.c.send(frame)
}

// recount makes all pins implied if the Reclaim claims the blanket lease, and otherwise counts the implied ones.
func (pt *pins) recount() {
	var changed []meta.Ino
	held := pt.c.blanket.held
	pt.table.Scan(func(ino meta.Ino, p pin) bool {
		if held && p.replies > pt.resentMakes(ino) || !held && p.implied {
			changed = append(changed, ino)
		}
		return true
	})
	for _, ino := range changed {
		p, _ := pt.table.Get(ino)
		p.implied = held
		if held {
			p.replies = pt.resentMakes(ino)
		} else {
			p.replies++
		}
		pt.table.Set(ino, p)
	}
}

// reclaimInNewSession follows the Welcome of a new session. The first session
// has nothing to declare; one that follows an eviction declares the kernel's
// references.
func (pt *pins) reclaimInNewSession() {
	if pt.table.Len() == 0 {
		pt.declared = true
		return
	}
	pt.reclaim()
}

// resentMakes returns how many pins of an inode the servers will add when the
// log is resent.
func (pt *pins) resentMakes(ino meta.Ino) uint32 {
	if n := pt.c.leases.nodeOf(ino); n != nil && n.createSeq > pt.c.log.acked {
		return 1
	}
	return 0
}

// reclaimLeases declares the leases held. It also claims a write lease on every
// inode that the remaining log changes, even if that lease has since been given
// up, because no other session may see the inode before those records are
// applied.
func (pt *pins) reclaimLeases(frame *meta.Reclaim) *meta.Reclaim {
	pt.c.leases.table.Scan(func(ino meta.Ino, n *node) bool {
		kind := pt.c.blanket.claimOn(n)
		if kind == meta.LeaseNone {
			return true
		}
		if len(frame.Leases) >= pinsPerReclaim {
			pt.c.send(frame)
			frame = &meta.Reclaim{}
		}
		frame.Leases = append(frame.Leases, meta.Grant{Ino: ino, Kind: kind})
		return true
	})
	return frame
}

// onNameless invalidates entries that another mount removed. They had no cache
// timeout, so no recall covered them, but the kernel would keep their inodes,
// and so their space, until it runs short of memory. A name that now refers to
// another inode is left alone.
func (pt *pins) onNameless(f *meta.Nameless) {
	var items []Inval
	for _, last := range f.Inos {
		current := pt.c.cache.recent.byName[nameKey{last.Dir, last.Name}]
		if p, _ := pt.table.Get(last.Ino); p.kernel > 0 && (current == 0 || current == last.Ino) {
			items = append(items, Inval{Dir: last.Dir, Name: last.Name, Gone: last.Ino})
		}
	}
	if len(items) > 0 {
		pt.c.inval.invalidate(items, nil)
	}
}
