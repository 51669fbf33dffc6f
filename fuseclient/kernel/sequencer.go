//go:build linux

package kernel

import (
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// sequencer keeps the replies and invalidations of one connection in the order
// in which the Backend decided them. The kernel does not: if an invalidation
// overtakes a reply, the reply's contents stay cached for their whole timeout.
type sequencer struct {
	// mu guards the fields below and the marked fields of Call. It is a leaf,
	// taken under the Backend's lock.
	mu          sync.Mutex
	clock       uint64 // sequence number of the last answer or invalidation
	first, last *Call  // calls that are answered but not yet written, by seq
	invals      []*pendingInval
	lastInval   uint64
	files       map[meta.Ino]*pageState

	// busy counts pending invalidations and drops. While it is 0 a reply needs
	// no check. It is read without mu, which is safe because a later
	// invalidation waits for the reply.
	busy atomic.Int64
}

// pendingInval is an invalidation that waits for the replies answered before
// it.
type pendingInval struct {
	seq   uint64
	items []core.Inval
	ready chan struct{} // closed when those replies are written
}

func newSequencer() *sequencer { return &sequencer{files: map[meta.Ino]*pageState{}} }

// markUnanswered withdraws the answer of a call that asks the Backend again or
// is about to wait, so that invalidations do not wait for its reply.
func (l *sequencer) markUnanswered(c *Call) {
	if c.seq == 0 { // only this goroutine and the Backend's answer write it
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.firstSeq == 0 {
		c.firstSeq = c.seq
	}
	c.seq = 0
	l.unlist(c)
}

// onAnswered gives an answer its sequence number.
func (l *sequencer) onAnswered(c *Call, a *core.Answer, keep bool) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clock++
	c.seq, c.answeredAt = l.clock, now
	if ino, s, ok := pagesToDrop(c.op, a); ok && !keep && c.drop == nil {
		c.drop = l.addDrop(ino, s)
	}
	// Invalidations do not wait for a READ, whose bytes may still have to be
	// fetched. It only fills pages, and the kernel orders those itself: they
	// are locked until the reply is applied, and an invalidation waits for the
	// lock.
	if c.unordered {
		return
	}
	c.listed, c.prev = true, l.last
	if l.last != nil {
		l.last.next = c
	} else {
		l.first = c
	}
	l.last = c
}

func (l *sequencer) unlist(c *Call) {
	if !c.listed {
		return
	}
	if c.prev != nil {
		c.prev.next = c.next
	} else {
		l.first = c.next
	}
	if c.next != nil {
		c.next.prev = c.prev
	} else {
		l.last = c.prev
	}
	c.listed, c.prev, c.next = false, nil, nil
	n := 0
	for n < len(l.invals) && (l.first == nil || l.first.seq > l.invals[n].seq) {
		close(l.invals[n].ready)
		n++
	}
	if n > 0 {
		l.invals = append([]*pendingInval(nil), l.invals[n:]...)
		l.busy.Add(-int64(n))
	}
}

// onWritten records that the kernel has accepted or refused a call's reply. The
// caller must schedule the returned drop, if any.
func (l *sequencer) onWritten(c *Call) *pageDrop {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unlist(c)
	d := c.drop
	c.drop = nil
	return d
}

// addInval gives an invalidation its sequence number.
func (l *sequencer) addInval(items []core.Inval) *pendingInval {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clock++
	if len(items) > 0 {
		l.lastInval = l.clock
	}
	o := &pendingInval{seq: l.clock, items: items, ready: make(chan struct{})}
	if l.first == nil {
		close(o.ready)
		return o
	}
	l.invals = append(l.invals, o)
	l.busy.Add(1)
	return o
}

// barrier returns a channel that is closed when every reply answered so far is
// written, or nil if they all are.
func (l *sequencer) barrier() <-chan struct{} {
	l.mu.Lock()
	idle := l.first == nil
	l.mu.Unlock()
	if idle {
		return nil
	}
	return l.addInval(nil).ready
}

func (l *sequencer) unanswered(c *Call) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return c.seq == 0
}

// invalidatedSince reports whether any invalidation followed the call's first
// answer.
func (l *sequencer) invalidatedSince(c *Call) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	seq := c.seq
	if c.firstSeq != 0 {
		seq = c.firstSeq
	}
	return seq != 0 && l.lastInval > seq
}

// lateReply is the delay in writing a reply from which the delay is subtracted
// from its timeouts. It is far below their safety margin (C3).
const lateReply = time.Millisecond

// trimTimeouts zeroes the cache timeouts in a reply that raced with an
// invalidation (C1), for the items that the invalidation names. It also zeroes
// the attribute timeout of inodes with pending drops, because cached attributes
// would let reads reach the stale pages (C6).
func (l *sequencer) trimTimeouts(c *Call, h header, in, reply []byte, ino func(uint64) meta.Ino) {
	if c.seq == 0 {
		return
	}
	// A timeout counts from the answer (C3), even if this process was paused
	// since.
	if late := time.Since(c.answeredAt); late >= lateReply {
		eachCacheItem(h, in, reply, func(v cacheItem) {
			v.entry.shorten(late)
			v.attr.shorten(late)
		})
	}
	if c.firstSeq == 0 && l.busy.Load() == 0 {
		return
	}
	all := c.firstSeq != 0 && l.invalidatedSince(c)
	l.mu.Lock()
	defer l.mu.Unlock()
	eachCacheItem(h, in, reply, func(v cacheItem) {
		entry, attr := all, all
		if !all {
			entry, attr = l.invalsCovering(c.seq, ino(v.dir), string(v.name), ino(v.node))
		}
		if f := l.files[ino(v.node)]; v.node != 0 && f != nil && len(f.drops) > 0 {
			attr = true
		}
		if entry {
			v.entry.clear()
		}
		if attr {
			v.attr.clear()
		}
	})
}

// dropAfterReply adds a range to the pages that are dropped after the call's
// reply.
func (l *sequencer) dropAfterReply(c *Call, ino meta.Ino, s span) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.drop == nil {
		c.drop = l.addDrop(ino)
	}
	c.drop.spans = append(c.drop.spans, s)
}

// dropIfRaced drops the pages of a READ after its reply if an invalidation
// followed the answer, even if the answer allowed keeping them.
func (l *sequencer) dropIfRaced(c *Call, r core.ReadFile) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.drop == nil && c.seq != 0 && l.lastInval > c.seq && !r.Direct && r.Len > 0 {
		c.drop = l.addDrop(r.Ino, pageSpan(r.Off, uint64(r.Len)))
	}
}

// invalsCovering reports whether a pending invalidation after seq covers the
// entry, and whether one covers the inode's attributes.
func (l *sequencer) invalsCovering(seq uint64, dir meta.Ino, name string, ino meta.Ino) (entry, attr bool) {
	for _, o := range l.invals {
		if o.seq < seq {
			continue
		}
		for i := range o.items {
			switch it := &o.items[i]; {
			case it.Epoch:
				entry = true
			case it.Ino != 0:
				attr = attr || it.Ino == ino
			case it.Dir == dir:
				entry = entry || it.Name == name
			}
		}
	}
	return entry, attr
}
