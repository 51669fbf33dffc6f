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

// idleCheckAt returns when releaseIdle looks at a node.
func (n *node) idleCheckAt() Time {
	return (n.lastUsed + idleTimeout + idleBatchPeriod - 1) / idleBatchPeriod * idleBatchPeriod
}

// isWorthKeeping reports whether a node's lease covers anything that a later request could use.
func (n *node) isWorthKeeping() bool {
	return n.lease > meta.LeaseNone && (n.attrValid || n.dir != nil) && !n.unlinked && !n.outsideSubtree && !n.accessOnly
}

// releaseIdle looks once at each node that has not been used for idleTimeout. It releases the node
// if that caches nothing useful. All others stay until they are recalled or evicted, because an agent
// pauses between its commands, and then needs the same files again.
func (lt *leases) releaseIdle() {
	var idle []*node
	for scanned := 0; scanned < 2*releaseBatch && len(idle) < releaseBatch; scanned++ {
		n := lt.lru.active
		if n == nil || n.idleCheckAt() > lt.c.now {
			break
		}
		switch {
		case !lt.mayRelease(n):
			lt.touchNode(n)
		case n.isWorthKeeping():
			lt.lru.active = n.next
		default:
			lt.touchNode(n) // for the next check, if release has to leave it in the table
			idle = append(idle, n)
		}
	}
	lt.release(idle)
}

// evict releases the least recently used leases while the table exceeds MaxNodes. If the kernel still
// caches a file's attributes, evict invalidates them first, and releases the file in its next scan. A
// directory stays until its cache timeouts have expired, because invalidating entries can block.
func (lt *leases) evict() {
	over := lt.table.Len() - lt.c.maxNodes()
	if over <= 0 || lt.evicting || lt.c.now < lt.nextEvictAt {
		return
	}
	want := min(over+lt.c.maxNodes()/64, releaseBatch) // more than necessary, to fill the frames
	var oldest []*node
	var cached []Inval
	next, last := lt.lru.first, lt.lru.last
	for scanned := 0; next != nil && len(oldest)+len(cached) < want && scanned < 2*releaseBatch; scanned++ {
		n := next
		next = n.next
		if n == last {
			next = nil // the nodes after it were moved there by this scan
		}
		switch {
		case lt.mayRelease(n):
			oldest = append(oldest, n)
			lt.touchNode(n)
		case n.dir == nil && !lt.inUse(n):
			cached = lt.c.inval.invalAttr(cached, n)
		default:
			lt.touchNode(n)
		}
	}
	before := lt.table.Len()
	lt.release(oldest)
	lt.c.pruneEvicted(oldest)
	if len(cached) > 0 {
		lt.evicting = true
		lt.c.inval.invalidate(cached, func() { lt.evicting = false })
	} else if before == lt.table.Len() {
		lt.nextEvictAt = lt.c.now + evictInterval
	}
}

// dropIdle forgets the idle leases before a Reclaim. A new leader must check each claimed lease before
// it serves the session, and hundreds of idle mounts would delay it by seconds. Under the blanket lease,
// a read lease needs no claim, so the mount keeps its cache.
func (lt *leases) dropIdle() {
	kept := meta.LeaseNone
	if lt.c.blanket.held {
		kept = meta.LeaseRead
	}
	var idle []*node
	for n := lt.lru.first; n != lt.lru.active; n = n.next {
		if n.lease > kept && lt.mayRelease(n) && !lt.c.keepsIdleLease(n.ino) {
			idle = append(idle, n)
		}
	}
	for _, n := range idle {
		lt.giveUp(n, kept)
	}
}

// giveUp lowers a lease without a recall.
func (lt *leases) giveUp(n *node, kept meta.LeaseKind) {
	if kept == meta.LeaseNone {
		lt.noteRelease(n)
	}
	n.releasedAfter = lt.c.ops.lastID
	lt.downgrade(n, kept)
}

// mayRelease reports whether neither the kernel nor a request relies on a node's lease.
func (lt *leases) mayRelease(n *node) bool {
	return lt.kernelCacheExpiry(n) <= lt.c.now && !lt.inUse(n)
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

// markStale records that a mutation has changed an inode without naming it, and so may have removed its last name.
// A prefetched inode is unknown to the kernel, so no FORGET would release its lease.
func (lt *leases) markStale(ino meta.Ino) {
	lt.c.cache.dropStaleAttr(ino)
	if n := lt.nodeOf(ino); n != nil {
		lt.queueReleaseIfUnlinked(n)
	}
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
			// A new unnamed file is queued before its answer pins it, and would never get a lease again.
			if p, _ := lt.c.pins.table.Get(n.ino); p.kernel == 0 && lt.nodeOf(n.ino) == n && !lt.inUse(n) {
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
			out = append(out, meta.Grant{Ino: n.ino})
			lt.giveUp(n, meta.LeaseNone)
		default:
			lt.removeIfUnused(n)
		}
	}
	if len(out) > 0 {
		lt.c.send(&meta.Release{LogSeq: lt.c.log.acked, Leases: out})
	}
}
