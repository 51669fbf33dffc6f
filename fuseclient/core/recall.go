package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// recall tracks a meta.Recall until it is acknowledged. The package comment
// describes the steps, and the functions of this file follow their order.
type recall struct {
	id               uint64
	items            []recallItem
	invalidated      bool   // the kernel's caches have been invalidated
	flushSeq         uint64 // the log must be sent up to here before the Ack
	invalAfterAck    []Inval
	pendingLocks     int // unanswered SetLocks that hand local locks to the servers
	start            Time
	reportedProgress uint64 // leases.progress at the last Renew

	pagesRead []Inval // see notePagesRead
	repeats   int     // invalidations of such pages so far
}

type recallItem struct {
	meta.RecallItem
	remaining meta.LeaseKind
	hasNode   bool // the inode had a node, whose recalls field counts this item
}

// onRecall starts a recall. It caps each lease at what will remain of it, so
// that no new local operation relies on more, sends locally decided locks to
// the servers, and starts to invalidate the kernel's caches.
func (c *Client) onRecall(f *meta.Recall) {
	if f.ID != ownRecall {
		c.stats.Recalls++
	}
	rc := &recall{id: f.ID, start: c.now}
	var items []Inval
	for i := range f.Items {
		it := recallItem{RecallItem: f.Items[i]}
		n := c.leases.nodeOf(it.Ino)
		if n == nil {
			it.remaining = meta.LeaseNone
			rc.items = append(rc.items, it)
			continue
		}
		it.remaining, it.hasNode = leaseAfterRecall(it.Mode, n.lease), true
		if it.Mode != meta.RecallQuery && it.Mode != meta.RecallDrain {
			rc.pendingLocks += c.locks.handOverLocksThen(n, func() { rc.pendingLocks-- })
			n.dropHeldName()
			c.cache.dropAccess(n)
		}
		n.recallLimit = min(n.recallLimit, it.remaining)
		n.recalls++
		n.private = false
		c.watch.onRecall(it.Ino)
		rc.items = append(rc.items, it)
		items = c.recallInvals(items, rc, n, &it)
	}
	c.leases.recalls = append(c.leases.recalls, rc)
	if c.breaksRule("C7-flush-first") {
		c.flushForRecall(rc, true)
	}
	c.inval.invalidate(items, func() { c.onRecallInvalidated(rc) })
}

// leaseAfterRecall returns what remains of a lease after a recall in this mode.
func leaseAfterRecall(mode meta.RecallMode, have meta.LeaseKind) meta.LeaseKind {
	switch mode {
	case meta.RecallQuery:
		return have
	case meta.RecallRelease:
		return meta.LeaseNone
	}
	return min(have, meta.LeaseRead)
}

// recallInvals appends the kernel invalidations that one item needs. For
// RecallNames it also blocks the names, so that they are not cached again
// before the Ack.
func (c *Client) recallInvals(items []Inval, rc *recall, n *node, it *recallItem) []Inval {
	if c.isSnapshot() && it.Mode == meta.RecallRelease {
		return items // the servers only want fewer leases
	}
	switch it.Mode {
	case meta.RecallDowngrade:
		if n.dir != nil && c.inval.perEntryOnly() {
			return c.inval.invalDir(items, n) // entries are cached under a write lease only: see mayCacheEntries
		}
		if f, ok := c.wb.files.Get(n.ino); ok && f.handles > 0 && n.lease == meta.LeaseWrite && !c.locks.sharesPages(n.ino) {
			items = c.inval.invalFile(items, n.ino) // makes the kernel write back dirty mapped pages
		}
	case meta.RecallRelease:
		if n.dir != nil || n.attr.IsDir() {
			return c.inval.invalDir(items, n)
		}
		items = c.inval.invalFile(items, n.ino)
	case meta.RecallAttr:
		items = c.inval.invalAttr(items, n)
	case meta.RecallNames:
		items = c.inval.invalAttr(c.inval.invalNames(items, n, it.Names), n)
		for _, name := range it.Names {
			if m := c.leases.nodeOf(c.cache.recent.byName[nameKey{n.ino, name}]); m != nil {
				m.dropHeldName()
			}
			e := c.cache.ensureDir(n).ensureEntry(name)
			e.recalls++
			if p, _ := c.pins.table.Get(e.ino); e.ino != 0 && p.kernel > 0 && !c.cache.kernelCaches(e) {
				// The entry has expired, but the kernel keeps it, and its
				// inode, until it is invalidated.
				rc.invalAfterAck = append(rc.invalAfterAck, Inval{Dir: n.ino, Name: name})
			}
		}
	}
	return items
}

// onRecallInvalidated continues a recall once the kernel's caches are
// invalidated. The dirty pages that the kernel wrote back are now in the
// buffer.
func (c *Client) onRecallInvalidated(rc *recall) {
	rc.invalidated = true
	if !slices.Contains(c.leases.recalls, rc) {
		return // abandoned with its stream
	}
	c.flushForRecall(rc, true)
}

// flushForRecall appends the buffered data of the recalled inodes to the log,
// and asks for the log to be sent up to their last record. It is repeated until
// the Ack, because another invalidation may write back more pages. A Query is
// flushed only the first time: the client keeps its lease and continues to
// write, which must not delay the Ack.
func (c *Client) flushForRecall(rc *recall, first bool) {
	if rc.invalidated && c.breaksRule("C7-flush-first") {
		return
	}
	for _, it := range rc.items {
		n := c.leases.nodeOf(it.Ino)
		if n == nil || it.Mode == meta.RecallQuery && !first {
			continue
		}
		if n.lease == meta.LeaseWrite {
			if f, ok := c.wb.files.Get(it.Ino); ok {
				c.wb.startUrgentPublish(f)
			}
			c.wb.logBufferedData(it.Ino)
		}
		rc.flushSeq = max(rc.flushSeq, c.log.lastSeq(it.Ino))
	}
	c.log.flushTo = max(c.log.flushTo, rc.flushSeq)
}

// ackFlushedRecalls acknowledges each recall whose invalidation has finished,
// whose locks the servers have accepted, and whose log records have been sent.
func (c *Client) ackFlushedRecalls() {
	l := &c.leases
	if c.ses.phase != phaseReady || len(l.recalls) == 0 {
		return
	}
	kept := l.recalls[:0]
	var done []*recall
	for _, rc := range l.recalls {
		c.invalidatePagesRead(rc)
		if rc.invalidated {
			c.flushForRecall(rc, false)
		}
		flushed := rc.flushSeq <= c.log.sent || c.breaksRule("ack-before-flush")
		if rc.invalidated && rc.pendingLocks == 0 && flushed && !c.overtakesDowngrade(rc) {
			done = append(done, rc)
		} else {
			kept = append(kept, rc)
		}
	}
	clear(l.recalls[len(kept):])
	l.recalls = kept
	for _, rc := range done {
		c.ackRecall(rc)
	}
}

// overtakesDowngrade reports whether rc would end a lease while a downgrade of that lease
// still invalidates pages. The invalidation may wait for a read, and a read without a lease
// may wait for another mount, whose own read waits for the downgrade's Ack (C7).
func (c *Client) overtakesDowngrade(rc *recall) bool {
	return slices.ContainsFunc(c.leases.recalls, func(other *recall) bool {
		return !other.invalidated && slices.ContainsFunc(other.items, func(it recallItem) bool {
			return it.Mode == meta.RecallDowngrade && rc.releases(it.Ino)
		})
	})
}

// ackRecall lowers the recalled leases and sends the Ack. The servers wait for
// the log up to Ack.LogSeq before they let another session proceed.
func (c *Client) ackRecall(rc *recall) {
	var lowered, released []meta.Grant
	for i := range rc.items {
		it := &rc.items[i]
		n := c.leases.nodeOf(it.Ino)
		if n == nil || !it.hasNode {
			if ackReportsLease(it.Mode) {
				lowered = append(lowered, meta.Grant{Ino: it.Ino})
			}
			continue
		}
		if it.remaining < n.lease {
			n.releasedAfter = c.ops.lastID // first, because it keeps the node in the table
			released = append(released, meta.Grant{Ino: it.Ino, Kind: it.remaining})
		}
		c.applyRecallItem(n, it)
		if n.lease < leaseAfterRecall(it.Mode, meta.LeaseWrite) && ackReportsLease(it.Mode) {
			lowered = append(lowered, meta.Grant{Ino: it.Ino, Kind: n.lease})
		}
		c.leases.removeIfUnused(n)
	}
	if rc.id == ownRecall {
		if len(released) > 0 { // if the servers' recall came first, a Release could take a lease that is granted next
			c.send(&meta.Release{LogSeq: rc.flushSeq, Leases: released})
		}
		return
	}
	c.emit(HandedOver{c.now - rc.start})
	c.send(&meta.Ack{Recall: rc.id, LogSeq: rc.flushSeq, Less: lowered})
	if len(rc.invalAfterAck) > 0 {
		c.inval.invalidate(rc.invalAfterAck, nil)
	}
}

// abandonRecalls drops the recalls of a stream that has ended. This is safe
// because other sessions cannot proceed without the Ack. The leader repeats the
// recalls that it still needs on the next stream.
func (c *Client) abandonRecalls() {
	c.slicer.streamDown()
	c.wb.appends.held = nil
	c.drive.streamDown()
	old := c.leases.recalls
	c.leases.recalls = nil
	for _, rc := range old {
		for i := range rc.items {
			if it := &rc.items[i]; it.hasNode {
				if n := c.leases.nodeOf(it.Ino); n != nil {
					c.unblockRecallItem(n, it)
				}
			}
		}
	}
}

// unblockRecallItem removes the limits that a recall item put on its node and
// names.
func (c *Client) unblockRecallItem(n *node, it *recallItem) {
	if n.recalls--; n.recalls == 0 {
		n.recallLimit = meta.LeaseWrite
	}
	if it.Mode != meta.RecallNames {
		return
	}
	for _, name := range it.Names {
		if e := n.dir.get(name); e != nil {
			e.recalls = max(e.recalls-1, 0)
			n.dir.removeIfRedundant(e)
		}
	}
}

// ackReportsLease reports whether the Ack for this mode may say that the client
// keeps a weaker lease than the mode allows. That is safe only if the servers
// grant nothing on the inode until the Ack. They do keep granting during a
// Query, so its Ack could be older than a grant in flight.
func ackReportsLease(mode meta.RecallMode) bool {
	return mode == meta.RecallDowngrade || mode == meta.RecallNames || mode == meta.RecallAttr
}

// applyRecallItem drops the cached metadata that is about to change, and lowers
// the lease.
func (c *Client) applyRecallItem(n *node, it *recallItem) {
	switch it.Mode {
	case meta.RecallNames:
		n.attrValid = false
		for _, name := range it.Names {
			if e := n.dir.get(name); e != nil {
				e.valid = false
			}
		}
	case meta.RecallAttr:
		n.attrValid = false
	case meta.RecallDrain:
		if n.lease > meta.LeaseNone && !n.draining {
			n.draining = true
			c.leases.draining = append(c.leases.draining, n)
		}
	}
	c.unblockRecallItem(n, it)
	c.leases.downgrade(n, min(n.lease, it.remaining))
	c.pins.unpinIfUnused(n.ino)
}

// recallsWithProgress lists the pending recalls whose flush may have advanced
// since the previous call. Renew reports them, because the leader evicts a
// session whose recall makes no progress.
func (c *Client) recallsWithProgress() (ids []uint64) {
	for _, rc := range c.leases.recalls {
		if rc.reportedProgress != c.leases.progress {
			rc.reportedProgress = c.leases.progress
			ids = append(ids, rc.id)
		}
	}
	return append(ids, c.wb.appends.recallsWithProgress()...)
}
