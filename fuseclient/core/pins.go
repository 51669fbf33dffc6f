package core

import (
	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

const (
	pinsPerReclaim = 4096
	pinsPerUnpin   = 1024
)

// pin counts one inode from both sides: the kernel's references, which FORGET
// takes back one by one, and the entry replies that the server counts on this
// stream, which Unpin gives back all at once when the kernel's are gone.
type pin struct {
	kernel  uint64
	replies uint32
}

// pins is the table of inodes that the kernel may name.
type pins struct {
	c *Client

	table btree.Map[meta.Ino, pin]
	// declared: the server counts for this session on this stream, so that
	// changes must be told. Before, Reclaim will tell the whole truth.
	declared bool
	giveBack []meta.Pin
	flushAt  Time
	given    Time // when something was given back last
}

// pinned notes an entry reply.
func (pt *pins) pinned(ino meta.Ino, delivered bool) {
	p, _ := pt.table.Get(ino)
	p.replies++
	if delivered {
		p.kernel++
	}
	pt.table.Set(ino, p)
	if p.kernel == 0 {
		pt.settlePin(ino)
	}
}

// pinLocal notes an entry that the table answered; the servers pin the inode
// already.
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
	pt.table.Set(ino, p)
	if p.kernel == 0 {
		pt.c.wb.forgotten(ino)
		pt.settlePin(ino)
	}
}

// settlePin gives an inode's pin back if neither the kernel nor unpublished
// data needs it.
func (pt *pins) settlePin(ino meta.Ino) {
	p, ok := pt.table.Get(ino)
	if !ok || p.kernel != 0 {
		return
	}
	if f, ok := pt.c.wb.files.Get(ino); ok && f.inUse() {
		return
	}
	if n := pt.c.leases.nodeOf(ino); n != nil && (n.lease > meta.LeaseNone || n.seq > pt.c.log.acked) {
		pt.c.leases.retire(n)
		return // answers from the table give references that the servers must know of
	}
	pt.table.Delete(ino)
	if !pt.declared || p.replies == 0 {
		return
	}
	pt.giveBack = append(pt.giveBack, meta.Pin{Ino: ino, Count: p.replies})
	if pt.flushAt == 0 {
		pt.flushAt = pt.c.now + unpinDelay
	}
}

// flushUnpins sends what is to be given back: when it is time, when a frame
// is full, or (now) because another frame goes out anyway.
func (pt *pins) flushUnpins(now bool) {
	if pt.c.ses.phase != phaseReady || len(pt.giveBack) == 0 {
		return
	}
	due := now || pt.c.now >= pt.flushAt
	for len(pt.giveBack) >= pinsPerUnpin || due && len(pt.giveBack) > 0 {
		n := min(len(pt.giveBack), pinsPerUnpin)
		pt.c.send(&meta.Unpin{Pins: pt.giveBack[:n:n]})
		pt.giveBack = pt.giveBack[n:]
		pt.given = pt.c.now
	}
	if len(pt.giveBack) == 0 {
		pt.giveBack, pt.flushAt = nil, 0
	}
}

// streamDown forgets what was to be told: the next Reclaim includes it.
func (pt *pins) streamDown() {
	pt.declared = false
	pt.giveBack, pt.flushAt = nil, 0
}

// reclaim declares all pins on a new stream. The counts declared are those
// kept here: the server starts from exactly them.
func (pt *pins) reclaim() {
	pt.declared = true
	frame := &meta.Reclaim{}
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
	frame = pt.c.locks.reclaimLocks(pt.reclaimLeases(frame))
	pt.c.ops.flight.Scan(func(id meta.OpID, o *op) bool {
		if !o.read {
			frame.Open = append(frame.Open, id)
		}
		return true
	})
	frame.Held = pt.c.credit.held()
	frame.Last = true
	pt.c.send(frame)
}

// reclaimFresh follows the Welcome of a new session: the first has nothing to
// declare, one after an eviction has the kernel's references.
func (pt *pins) reclaimFresh() {
	if pt.table.Len() == 0 {
		pt.declared = true
		return
	}
	pt.reclaim()
}

// resentMakes is how many pins of an inode the servers count when they meet the
// log again.
func (pt *pins) resentMakes(ino meta.Ino) uint32 {
	if n := pt.c.leases.nodeOf(ino); n != nil && n.born > pt.c.log.acked {
		return 1
	}
	return 0
}

// reclaimLeases declares what is held, and Write on whatever the rest of the log
// changes: the servers must let nobody see it before, even where the lease was
// given back behind it.
func (pt *pins) reclaimLeases(frame *meta.Reclaim) *meta.Reclaim {
	pt.c.leases.table.Scan(func(ino meta.Ino, n *node) bool {
		kind := n.lease
		if n.seq > pt.c.log.acked {
			kind = meta.LeaseWrite
		}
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

// nameless makes the kernel drop names that went elsewhere, unheard because nothing
// was believed of them: it would keep their inodes, and so their space, until it
// needs the memory. A name that stands for another inode by now is left alone.
func (pt *pins) nameless(f *meta.Nameless) {
	var items []Inval
	for _, last := range f.Inos {
		now := pt.c.cache.names.byName[nameKey{last.Dir, last.Name}]
		if p, _ := pt.table.Get(last.Ino); p.kernel > 0 && (now == 0 || now == last.Ino) {
			items = append(items, Inval{Dir: last.Dir, Name: last.Name, Gone: last.Ino})
		}
	}
	if len(items) > 0 {
		pt.c.notify.invalidate(items, nil)
	}
}
