package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// Limits and timeouts of leases.
const (
	maxCacheTimeout = Time(10e9) // longest kernel cache timeout (C3)
	refusalBackoff  = Time(1e9)  // wait before repeating a refused Acquire
	heldNameTimeout = Time(2e9)  // how long a heldName is used
	idleTimeout     = Time(30e9) // a node that is unused for this long is idle: see releaseIdle
	idleBatchPeriod = Time(1e9)  // leases that become idle within it share a timer and a Release
	releaseBatch    = 512        // leases in one Release
	// evictInterval is the pause after a scan that found no lease to release
	// when the table exceeds MaxNodes.
	evictInterval = Time(100e6)
)

// leases is the table of nodes, with the pending acquisitions, recalls and
// invalidations.
type leases struct {
	c *Client

	table   btree.Map[meta.Ino, *node]
	lru     lruList
	acq     acquisitions
	cookies cookieCache

	recalls        []*recall       // unacknowledged, oldest first
	invals         []*invalidation // kernel invalidations in progress
	purge          purge
	releasedPages  releasedPages
	lastInvalToken uint64
	lockedDirs     btree.Map[meta.Ino, int] // number of open requests that hold each directory's kernel lock
	draining       []*node                  // nodes with draining set
	releaseQueue   []*node                  // unlinked inodes whose leases are to be released
	nextEvictAt    Time                     // earliest time of the next scan for leases over MaxNodes
	evicting       bool                     // evict is waiting for an invalidation
	expired        bool                     // leasesValidUntil passed without a renewal
	progress       uint64                   // incremented whenever a recall's flush may have advanced
}

// reset empties the table. Nodes are unlinked from the LRU list one by one,
// because callbacks may still refer to them.
func (l *leases) reset() {
	for l.lru.first != nil {
		l.lru.remove(l.lru.first)
	}
	*l = leases{c: l.c, lastInvalToken: l.lastInvalToken}
}

// leasesValid reports whether the session, and with it its leases, is certain
// to be alive at the servers.
func (ses *session) leasesValid() bool {
	return ses.id != 0 && ses.phase != phaseEnded && !ses.c.log.refused && ses.c.now < ses.leasesValidUntil
}

// cacheTimeout returns how long the kernel may cache an answer given now. It
// ends safely before the leases could expire (C3).
func (lt *leases) cacheTimeout() Time {
	s := &lt.c.ses
	if lt.c.breaksRule("C3-long") {
		return 6 * maxCacheTimeout
	}
	return max(0, min(maxCacheTimeout, s.leasesValidUntil-lt.c.now-s.ttl*2/15))
}

// usableLeaseOf returns the lease that local operations on an inode may rely on
// now. That is none if the session may have expired or this client has a
// synchronous mutation of the inode in flight. During a recall it is at most
// the lease that will remain afterwards.
func (lt *leases) usableLeaseOf(ino meta.Ino) meta.LeaseKind {
	n := lt.nodeOf(ino)
	if n == nil {
		return meta.LeaseNone
	}
	return lt.usableLease(n)
}

func (lt *leases) usableLease(n *node) meta.LeaseKind {
	if n.mutating > 0 || n.outsideSubtree || n.accessOnly || !lt.c.ses.leasesValid() {
		return meta.LeaseNone
	}
	return min(n.lease, n.recallLimit)
}

// canRead reports whether n's cached metadata is current. It remains so until a
// recall is acknowledged, because no other session can change the inode
// earlier.
func (lt *leases) canRead(n *node) bool {
	return n != nil && n.lease >= meta.LeaseRead && n.mutating == 0 && !n.outsideSubtree && !n.accessOnly && lt.c.ses.leasesValid()
}

// canMutate reports whether n may be changed locally: its write lease is usable
// and its attributes are cached.
func (lt *leases) canMutate(n *node) bool {
	return n != nil && n.attrValid && lt.usableLease(n) == meta.LeaseWrite
}

// canBuffer reports whether a write to the file may be buffered. That needs a
// usable write lease, with one exception: while a recall is invalidating the
// file's pages, the kernel writes back the dirty ones, and those writes must
// not wait for the servers (C7).
func (lt *leases) canBuffer(ino meta.Ino) bool {
	n := lt.nodeOf(ino)
	if n == nil || n.mutating > 0 || n.outsideSubtree || !lt.c.ses.leasesValid() {
		return false
	}
	if min(n.lease, n.recallLimit) == meta.LeaseWrite {
		return true
	}
	return n.lease == meta.LeaseWrite && lt.c.inval.isInvalidatingPages(ino)
}

// hasPendingRecall reports whether a recall of the inode is unacknowledged. A
// read must not request a lease then, because the servers would wait for the
// Ack, which may wait for the read.
func (lt *leases) hasPendingRecall(ino meta.Ino) bool {
	n := lt.nodeOf(ino)
	return n != nil && n.recalls > 0
}

// mayKeepPages reports whether the kernel may keep pages of an inode.
func (lt *leases) mayKeepPages(n *node) bool {
	return n != nil && n.recalls == 0 && lt.usableLease(n) >= meta.LeaseRead || lt.c.breaksRule("keep-after-recall")
}

// isAuthoritative reports whether the client knows every change of the file
// that the servers lack: it holds the write lease and has the attributes.
func (lt *leases) isAuthoritative(ino meta.Ino) bool {
	n := lt.nodeOf(ino)
	return n != nil && n.lease == meta.LeaseWrite && n.attrValid
}

// nodeOf returns the node of an inode, or nil.
func (lt *leases) nodeOf(ino meta.Ino) *node {
	n, _ := lt.table.Get(ino)
	return n
}

// ensureNode returns the node of an inode, creating it if necessary.
func (lt *leases) ensureNode(ino meta.Ino) *node {
	n, ok := lt.table.Get(ino)
	if !ok {
		n = &node{ino: ino, recallLimit: meta.LeaseWrite, lastUsed: lt.c.now}
		lt.lru.pushBack(n)
		lt.table.Set(ino, n)
	}
	return n
}

// touchNode marks a node as recently used.
func (lt *leases) touchNode(n *node) {
	n.lastUsed = lt.c.now
	lt.lru.moveToBack(n)
}

// removeIfUnused removes a node from the table if nothing needs it.
func (lt *leases) removeIfUnused(n *node) {
	if n.lease != meta.LeaseNone || n.mutating > 0 || n.recalls > 0 || n.lastSeq > lt.c.log.acked ||
		n.attrUntil > lt.c.now || n.releasedAfter >= lt.c.ops.oldestInFlight() ||
		n.extra.needed(lt.c.now) || n.dir != nil && n.dir.inUse(lt.c.now) {
		return
	}
	if m := lt.nodeOf(n.ino); m == n {
		lt.table.Delete(n.ino)
		lt.lru.remove(n)
		lt.c.pins.unpinIfUnused(n.ino)
	}
}

// downgrade lowers n's lease and drops the cached state that the remaining
// lease does not cover.
func (lt *leases) downgrade(n *node, to meta.LeaseKind) {
	if to >= n.lease {
		return
	}
	was := n.lease
	n.lease, n.localLocks, n.private = to, false, false
	if to == meta.LeaseNone {
		n.attrValid, n.outsideSubtree = false, false
		n.dropHeldName()
		n.attr, n.accessOnly = meta.Attr{}, false
		lt.c.cache.dropAccess(n)
		if n.extra != nil {
			n.extra.target, n.extra.locks.broughtLease = nil, false
		}
		if n.dir != nil {
			n.dir.dropEntries()
			lt.c.journalNames(n, false)
		}
		if n.draining {
			n.draining = false
			lt.draining = slices.DeleteFunc(lt.draining, func(m *node) bool { return m == n })
		}
		lt.c.reads.dropMap(n.ino)
		lt.c.watch.onLeaseEnd(n.ino)
	} else if was == meta.LeaseWrite && n.attrValid && !lt.c.wb.exactAttr(n.ino) {
		n.attrValid = false
	}
	if to == meta.LeaseNone {
		lt.touchNode(n) // releaseIdle removes the node if it must stay for now
		lt.removeIfUnused(n)
		lt.c.pins.unpinIfUnused(n.ino)
	}
}

// applyGrants records the leases that a reply grants. A grant weaker than the
// lease already held only means that the reply may be cached: leases are
// lowered by recalls and releases, never by grants. In the reply to a mutation,
// LeaseNone marks an inode that the mutation changed without naming it.
func (lt *leases) applyGrants(o *op, grants []meta.Grant) {
	o.grants = grants
	switch o.grantForm() {
	case accessLease:
		lt.applyAccessGrant(o)
		return
	case contendedFile:
		lt.expectRefusal(grants[0].Ino)
		return
	}
	for _, g := range grants {
		if g.Ino == meta.EveryInode {
			for _, ino := range lt.table.Keys() {
				lt.markStale(ino)
			}
			continue
		}
		if g.Kind == meta.LeaseNone {
			lt.markStale(g.Ino)
			continue
		}
		if lt.c.cfg.Strict {
			g.Kind = meta.LeaseRead // the servers may have a stronger lease on record
		}
		n := lt.ensureNode(g.Ino)
		if o.id <= n.releasedAfter {
			lt.removeIfUnused(n)
			continue
		}
		lt.touchNode(n)
		n.accessOnly = false
		lt.c.cache.dropAccess(n)
		if g.Kind > n.lease {
			n.lease, n.grantedAt = g.Kind, lt.c.now
			lt.c.slicer.noteGrant(g.Ino)
			if g.Kind == meta.LeaseWrite {
				if n.extra != nil {
					n.extra.refusedUntil = 0
				}
				lt.c.credit.refill()
			}
		}
	}
}

// grantedNode returns the node of an inode if the reply to o grants a lease on
// it and that grant is still valid. Otherwise it returns nil.
func (lt *leases) grantedNode(o *op, ino meta.Ino) *node {
	for _, g := range o.grants {
		if g.Ino == ino && g.Kind > meta.LeaseNone {
			if n := lt.nodeOf(ino); n != nil && o.id > n.releasedAfter && n.lease > meta.LeaseNone {
				return n
			}
			return nil
		}
	}
	return nil
}

// ownsDirOf reports whether an operation reads the entries of a directory whose
// write lease the client holds.
func (lt *leases) ownsDirOf(body meta.Op) bool {
	switch o := body.(type) {
	case *meta.Lookup:
		return lt.usableLeaseOf(o.Parent) == meta.LeaseWrite
	case *meta.ReadDir:
		return lt.usableLeaseOf(o.Dir) == meta.LeaseWrite
	case *meta.ListDir:
		return lt.usableLeaseOf(o.Dir) == meta.LeaseWrite
	case *meta.ListTree: // its first directory
		return lt.usableLeaseOf(o.Dirs[0].Ino) == meta.LeaseWrite
	}
	return false
}

// grantedDir is grantedNode for the directory whose entries o reads. The servers
// grant nothing while a recall is postponed. But if the client has held the write
// lease since it sent o, no other session can have changed the entries.
func (lt *leases) grantedDir(o *op, dir meta.Ino) *node {
	if n := lt.nodeOf(dir); o.ownsDir && n != nil && o.id > n.releasedAfter && lt.usableLease(n) == meta.LeaseWrite {
		return n
	}
	return lt.grantedNode(o, dir)
}

// wallNow estimates the servers' wall clock, Unix nanoseconds.
func (ses *session) wallNow() int64 { return int64(ses.c.now) + ses.wallOffset }

// setWallClock sets the estimate of the servers' clock from a frame that has
// just arrived.
func (ses *session) setWallClock(now int64) {
	if now != 0 {
		ses.wallOffset = now - int64(ses.c.now)
	}
}

// stampAt returns the rules for a local operation. Servers at ClusterV1 compute the
// same times, except that they keep one that lies in the future.
func stampAt(now int64) rules.Stamp { return rules.Stamp{Now: now, Version: meta.GatePresentTimes} }

// nextTimestamp returns the time of a local operation that changes these nodes.
// It is later than their last change.
func (lt *leases) nextTimestamp(nodes ...*node) int64 {
	now := lt.c.ses.wallNow()
	for _, n := range nodes {
		if n != nil && n.attrValid {
			now = max(now, stampAt(lt.c.ses.wallNow()).NextCtime(n.attr.Ctime))
		}
	}
	return now
}

// extendValidity is called when an Open, Resume or Renew that was sent at the
// given time is answered. The client then trusts its leases for two thirds of
// the session's TTL from that time.
func (lt *leases) extendValidity(at Time) {
	s := &lt.c.ses
	s.leasesValidUntil = max(s.leasesValidUntil, at+s.ttl*2/3)
	if lt.c.now < s.leasesValidUntil {
		lt.expired = false
	}
}

// runTimers handles the expiry of the leases and releases those that are
// drained or idle.
func (lt *leases) runTimers() {
	s := &lt.c.ses
	if s.id != 0 && s.phase != phaseEnded && !lt.expired && s.leasesValidUntil != 0 && lt.c.now >= s.leasesValidUntil {
		lt.expired = true
		lt.invalidateExpired()
	}
	lt.releaseDrained()
	if s.phase == phaseReady {
		lt.releaseIdle()
		lt.evict()
	}
	lt.c.log.resumeStalled()
}

// invalidateExpired runs when the leases expire. The kernel's cache timeouts
// have ended by then (C3), but the pages of open files have no timeout and must
// be invalidated.
func (lt *leases) invalidateExpired() {
	if lt.c.isSnapshot() {
		lt.c.inval.purgeUnleased(lt.c.snapshotItems())
		return
	}
	var items []Inval
	if lt.c.cfg.IncEpoch {
		items = append(items, Inval{Epoch: true})
	}
	lt.c.wb.files.Scan(func(ino meta.Ino, f *file) bool {
		if f.handles > 0 {
			items = append(items, Inval{Ino: ino})
		}
		return true
	})
	if len(items) > 0 {
		lt.c.inval.purgeUnleased(items)
	}
}

// timers reports the deadlines of runTimers.
func (lt *leases) timers(want func(Time)) {
	if lt.c.ses.id != 0 && !lt.expired && lt.c.ses.leasesValidUntil != 0 {
		want(lt.c.ses.leasesValidUntil)
	}
	if lt.c.ses.phase != phaseReady {
		return
	}
	for _, n := range lt.draining {
		if !lt.inUse(n) {
			want(max(lt.kernelCacheExpiry(n), lt.c.now+1))
		}
	}
	if n := lt.lru.active; n != nil {
		want(max(n.idleCheckAt(), lt.c.now+1))
	}
	if lt.table.Len() > lt.c.maxNodes() && !lt.evicting {
		want(max(lt.nextEvictAt, lt.c.now+1))
	}
}

// onSessionLost drops all leases and the log, and invalidates the kernel's
// caches.
func (lt *leases) onSessionLost(err *errs.Error) (lost lostLog) {
	items := lt.allKernelItems()
	lt.c.locks.onSessionLost(err) // before dropAll, which clears localLocks
	lt.dropAll()
	lost = lt.c.log.onSessionLost(err)
	lt.c.ses.leasesValidUntil, lt.expired = 0, false
	for _, q := range [][]*op{lt.c.ops.queuedReads, lt.c.ops.queuedMutations} {
		for _, o := range q {
			o.afterSeq = 0
		}
	}
	for i := range lt.c.ops.delayed {
		lt.c.ops.delayed[i].op.afterSeq = 0
	}
	lt.c.ops.inFlight.Scan(func(_ meta.OpID, o *op) bool { o.afterSeq, o.ownsDir = 0, false; return true })
	lt.c.credit = credit{c: lt.c}
	if len(items) > 0 {
		lt.c.inval.purgeUnleased(items)
	}
	return lost
}

// allKernelItems returns invalidations for everything that the kernel may have
// cached.
func (lt *leases) allKernelItems() (items []Inval) {
	if lt.c.isSnapshot() {
		return lt.c.snapshotItems()
	}
	if lt.c.cfg.IncEpoch {
		items = append(items, Inval{Epoch: true})
	}
	lt.c.pins.table.Scan(func(ino meta.Ino, p pin) bool {
		if p.kernel > 0 {
			items = append(items, Inval{Ino: ino})
		}
		return true
	})
	lt.table.Scan(func(ino meta.Ino, n *node) bool {
		if p, _ := lt.c.pins.table.Get(ino); p.kernel == 0 {
			items = lt.c.inval.invalAttr(items, n) // the root, which is not pinned
		}
		if n.dir != nil && n.dir.until > lt.c.now && !lt.c.cfg.IncEpoch {
			n.dir.entries.Scan(func(e *entry) bool {
				if lt.c.cache.kernelCaches(e) {
					items = append(items, Inval{Dir: n.ino, Name: e.name})
				}
				return true
			})
		}
		return true
	})
	return items
}

// dropAll drops every lease. It keeps the records of kernel cache timeouts and
// of lost operations.
func (lt *leases) dropAll() {
	var all []*node
	lt.table.Scan(func(_ meta.Ino, n *node) bool { all = append(all, n); return true })
	lt.recalls, lt.c.drive.grantedBy, lt.c.drive.proof = nil, 0, nil
	lt.c.blanket = blanketLease{c: lt.c}
	for _, n := range all {
		n.proof = nil
		n.lastSeq, n.createSeq, n.recalls, n.recallLimit, n.changedAfter, n.releasedAfter = 0, 0, 0, meta.LeaseWrite, 0, 0
		if n.extra != nil {
			n.extra.refusedUntil, n.extra.namesChangedAfter = 0, 0
		}
		if n.dir != nil {
			n.dir.clearRecalls()
			n.dir.group = 0 // the group belonged to the old session
		}
		lt.downgrade(n, meta.LeaseNone)
		lt.removeIfUnused(n)
	}
}
