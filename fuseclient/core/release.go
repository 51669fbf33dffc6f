package core

import (
	"agentdrive/metaserver/meta"
)

// releaseDrained releases the draining directories whose cache timeouts have
// all expired.
func (lt *leases) releaseDrained() {
	if len(lt.draining) == 0 || lt.c.ses.phase != phaseReady {
		return
	}
	var done []*node
	for _, n := range lt.draining {
		if !lt.inUse(n) && lt.kernelCacheExpiry(n) <= lt.c.now {
			done = append(done, n)
		}
	}
	lt.release(done)
}

// kernelCacheExpiry returns when the last kernel cache timeout for n ends.
func (lt *leases) kernelCacheExpiry(n *node) Time {
	end := n.attrUntil
	if n.dir != nil {
		end = max(end, n.dir.until)
	}
	return end
}

// idleCheckAt returns when releaseIdle looks at a node next.
func (n *node) idleCheckAt() Time {
	return (n.lruTime + idleTimeout + idleBatchPeriod - 1) / idleBatchPeriod * idleBatchPeriod
}

// releaseIdle releases leases that have long been unused. If the table exceeds
// MaxNodes, it also releases the least recently used ones.
func (lt *leases) releaseIdle() {
	if lt.c.ses.phase != phaseReady || lt.lru.len == 0 {
		return
	}
	over := 0
	if lt.c.now >= lt.nextEvictAt {
		over = lt.table.Len() - lt.c.cfg.MaxNodes
	}
	var idle []*node
	next, last := lt.lru.first, lt.lru.last
	for scanned := 0; next != nil && len(idle) < releaseBatch && scanned < 2*releaseBatch; scanned++ {
		n := next
		next = n.next
		if n == last {
			next = nil // the nodes after it were moved there by this scan
		}
		overLimit := len(idle) < over
		if !overLimit && n.idleCheckAt() > lt.c.now {
			break
		}
		if from := lt.releasableAt(n, overLimit); from > lt.c.now {
			// Check the node again when it could be idle. The list stays almost
			// sorted by lruTime, because cache timeouts are short.
			n.lruTime = max(n.lruTime, min(from-idleTimeout, lt.c.now+maxCacheTimeout))
			if overLimit {
				n.lruTime = lt.c.now
			}
			lt.lru.moveToBack(n)
			continue
		}
		idle = append(idle, n)
	}
	if over > 0 {
		lt.nextEvictAt = lt.c.now + evictInterval
	}
	lt.release(idle)
}

// releasableAt returns when a node's lease may be released. If the table is
// over its limit, only the kernel's cache timeouts are waited for.
func (lt *leases) releasableAt(n *node, overLimit bool) Time {
	end := lt.kernelCacheExpiry(n)
	switch {
	case lt.inUse(n):
		return lt.c.now + idleTimeout
	case overLimit:
		return end
	case lt.c.keepsIdleLease(n.ino),
		n.lease == meta.LeaseWrite && !n.unlinked && n.lastUsed+idleWriteFactor*idleTimeout > lt.c.now:
		return lt.c.now + idleTimeout // check again after one more period
	}
	return max(end, n.lastUsed) + idleTimeout
}

// inUse reports whether a node must keep its lease.
func (lt *leases) inUse(n *node) bool {
	if n.mutating > 0 || n.recalls > 0 || n.lastSeq > lt.c.log.acked || n.extra.hasLockRequests() {
		return true
	}
	if f, ok := lt.c.wb.files.Get(n.ino); ok && (f.inUse() || f.reads > 0) {
		return true
	}
	_, wanted := lt.acq.byIno.Get(n.ino)
	return wanted
}

// markUnlinked records that an inode lost its last name. Once the kernel has
// forgotten it and the removal is durable, its lease and pin are released, so
// that the servers can free its space.
func (lt *leases) markUnlinked(n *node) {
	n.unlinked = true
	lt.queueReleaseIfUnlinked(n)
}

// queueReleaseIfUnlinked queues the lease of an unused, unlinked inode for
// release. An inode without cached attributes is treated the same way, because
// a rename may have replaced its last name.
func (lt *leases) queueReleaseIfUnlinked(n *node) {
	if p, known := lt.c.pins.table.Get(n.ino); (n.unlinked || known && !n.attrValid) &&
		!n.releaseQueued && n.lease > meta.LeaseNone && p.kernel == 0 && !lt.inUse(n) {
		n.releaseQueued = true
		lt.releaseQueue = append(lt.releaseQueue, n)
	}
}

// releaseQueued releases the leases in releaseQueue.
func (lt *leases) releaseQueued() {
	for len(lt.releaseQueue) > 0 && lt.c.ses.phase == phaseReady {
		k := min(len(lt.releaseQueue), releaseBatch)
		var list []*node
		for _, n := range lt.releaseQueue[:k] {
			n.releaseQueued = false
			if m := lt.nodeOf(n.ino); m == n && !lt.inUse(n) {
				list = append(list, n)
			}
		}
		lt.releaseQueue = lt.releaseQueue[k:]
		lt.release(list)
		lt.c.pins.flushUnpins(true) // an orphan without pins is deleted in one step instead of two
	}
	if len(lt.releaseQueue) == 0 {
		lt.releaseQueue = nil
	}
}

// release returns the leases of these nodes to the servers.
func (lt *leases) release(nodes []*node) {
	var out []meta.Grant
	for _, n := range nodes {
		switch {
		case lt.c.locks.handOverLocks(n) > 0: // send the locks first, and release next time
		case n.lease != meta.LeaseNone:
			n.releasedAfter = lt.c.ops.lastID
			out = append(out, meta.Grant{Ino: n.ino})
			lt.downgrade(n, meta.LeaseNone)
		default:
			lt.removeIfUnused(n)
		}
		if m := lt.nodeOf(n.ino); m == n {
			// Keep the next scan from finding it at the front again.
			n.lruTime = lt.c.now
			lt.lru.moveToBack(n)
		}
	}
	if len(out) > 0 {
		lt.c.send(&meta.Release{LogSeq: lt.c.log.acked, Leases: out})
	}
}
