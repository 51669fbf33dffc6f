package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// Times of leases. Those named after a TTL are for one of 15 s; a shorter one
// scales them.
const (
	maxLife     = Time(10e9) // longest the kernel believes an answer (C3)
	refusalTime = Time(1e9)  // a refused Acquire is not repeated before
	heldTime    = Time(2e9)  // for so long a name is answered because its inode is held
	idleTime    = Time(30e9) // a lease unused for so long beyond its lifetimes is given back
	idleWrite   = 10         // a write lease, after so many times as long
	idleBatch   = 512        // leases in one Release
	// crowdedPause is between looks for leases to give back early.
	crowdedPause = Time(100e6)
)

// leases is the table of nodes and what goes on around them.
type leases struct {
	c *Client

	table btree.Map[meta.Ino, *node]
	turns turns
	acq   acquisitions
	memo  cookies

	recalls   []*recall // unanswered, oldest first
	invals    []*inval  // the kernel is being told
	purge     purge
	lastTok   uint64
	locked    btree.Map[meta.Ino, int] // requests open that hold the kernel's lock of a directory
	draining  []*node                  // nodes with drain
	dead      []*node                  // without names, to be given back when nobody uses them
	crowdedAt Time                     // when more leases than there should be are looked at next
	lapsed    bool                     // validity passed and was not renewed
	progress  uint64                   // moves whenever the flush of a recall may have moved
}

// reset empties the table. Nodes are unlinked one by one: somebody may still hold one.
func (l *leases) reset() {
	for l.turns.first != nil {
		l.turns.remove(l.turns.first)
	}
	*l = leases{c: l.c, lastTok: l.lastTok}
}

// broken reports whether a test wants this rule broken.
func (c *Client) broken(rule string) bool { return c.cfg.Break != "" && c.cfg.Break == rule }

// valid reports whether the servers certainly keep the session, and with it
// its leases.
func (ses *session) valid() bool {
	return ses.id != 0 && ses.phase != phaseEnded && !ses.c.log.poisoned && ses.c.now < ses.trustUntil
}

// life is how long the kernel may believe an answer given now (C3).
func (lt *leases) life() Time {
	s := &lt.c.ses
	if lt.c.broken("C3-long") {
		return 6 * maxLife
	}
	return max(0, min(maxLife, s.trustUntil-lt.c.now-s.ttl*2/15))
}

// leaseOf tells what may be done with an inode locally right now: nothing
// while the session's validity is in doubt or an own synchronous change of it
// is under way, and no more than is left while a recall is being answered.
func (lt *leases) leaseOf(ino meta.Ino) meta.LeaseKind {
	n := lt.nodeOf(ino)
	if n == nil {
		return meta.LeaseNone
	}
	return lt.leaseNow(n)
}

func (lt *leases) leaseNow(n *node) meta.LeaseKind {
	if n.mutating > 0 || n.away || !lt.c.ses.valid() {
		return meta.LeaseNone
	}
	return min(n.lease, n.limit)
}

// readable reports whether what the table knows of n is the truth. It stays so
// until the Ack of a recall leaves: nobody can change it before.
func (lt *leases) readable(n *node) bool {
	return n != nil && n.lease >= meta.LeaseRead && n.mutating == 0 && !n.away && lt.c.ses.valid()
}

// owned reports whether n may be changed locally and everything needed for it
// is known.
func (lt *leases) owned(n *node) bool {
	return n != nil && n.attrOK && lt.leaseNow(n) == meta.LeaseWrite
}

// mayBuffer reports whether a WRITE of the file may be taken into the buffer:
// under a write lease, and also while the kernel is being told to forget pages
// for a recall, for then its WRITEs must not wait for the servers (C7).
func (lt *leases) mayBuffer(ino meta.Ino) bool {
	n := lt.nodeOf(ino)
	if n == nil || n.mutating > 0 || n.away || !lt.c.ses.valid() {
		return false
	}
	if min(n.lease, n.limit) == meta.LeaseWrite {
		return true
	}
	return n.lease == meta.LeaseWrite && lt.c.notify.invalidating(ino)
}

// nodeOf returns the record of an inode, or nil.
func (lt *leases) nodeOf(ino meta.Ino) *node {
	n, _ := lt.table.Get(ino)
	return n
}

// node returns the record of an inode and makes it if there is none.
func (lt *leases) node(ino meta.Ino) *node {
	n, ok := lt.table.Get(ino)
	if !ok {
		n = &node{ino: ino, limit: meta.LeaseWrite, at: lt.c.now, used: lt.c.now}
		lt.turns.add(n)
		lt.table.Set(ino, n)
	}
	return n
}

// touchNode notes a use.
func (lt *leases) touchNode(n *node) {
	n.at, n.used = lt.c.now, lt.c.now
	lt.turns.moveToBack(n)
}

// tidy removes a node that nothing needs.
func (lt *leases) tidy(n *node) {
	if n.lease != meta.LeaseNone || n.mutating > 0 || n.recalls > 0 || n.seq > lt.c.log.acked ||
		n.attrUntil > lt.c.now || n.ignore >= lt.c.ops.oldest() ||
		n.rare.needed(lt.c.now) || n.dir != nil && n.dir.busy(lt.c.now) {
		return
	}
	if m := lt.nodeOf(n.ino); m == n {
		lt.table.Delete(n.ino)
		lt.turns.remove(n)
		lt.c.pins.settlePin(n.ino)
	}
}

// lower sets what is left of a lease, and forgets what needed more.
func (lt *leases) lower(n *node, to meta.LeaseKind) {
	if to >= n.lease {
		return
	}
	was := n.lease
	n.lease, n.ownLocks, n.private = to, false, false
	if to == meta.LeaseNone {
		n.attrOK, n.via, n.away = false, nil, false
		n.attr = meta.Attr{}
		if n.rare != nil {
			n.rare.target = nil
		}
		if n.dir != nil {
			n.dir.forget()
			lt.c.journalNames(n, false)
		}
		if n.drain {
			n.drain = false
			lt.draining = slices.DeleteFunc(lt.draining, func(m *node) bool { return m == n })
		}
		lt.c.reads.dropMap(n.ino)
		lt.c.watch.leaseEnds(n.ino)
	} else if was == meta.LeaseWrite && n.attrOK && !lt.c.wb.exactAttr(n.ino) {
		n.attrOK = false
	}
	if to == meta.LeaseNone {
		lt.tidy(n)
		lt.c.pins.settlePin(n.ino)
	}
}

// granted takes the grants of a reply into the table. A lower kind than the
// one held says only that the answer may be kept: leases fall by recalls, and
// by what the client gives back. None, in the reply to an own change, tells of
// an inode that it changed without naming it.
func (lt *leases) granted(o *op, grants []meta.Grant) {
	o.grants = grants
	for _, g := range grants {
		if g.Kind == meta.LeaseNone {
			lt.c.cache.outdated(g.Ino)
			continue
		}
		if lt.c.cfg.Strict {
			g.Kind = meta.LeaseRead // the servers may believe that more is held
		}
		n := lt.node(g.Ino)
		if o.id <= n.ignore {
			lt.tidy(n)
			continue
		}
		lt.touchNode(n)
		if g.Kind > n.lease {
			n.lease = g.Kind
			if g.Kind == meta.LeaseWrite {
				if n.rare != nil {
					n.rare.refused = 0
				}
				lt.c.credit.want()
			}
		}
	}
}

// grantOf is what a reply's grants say of an inode, as far as it counts.
func (lt *leases) grantOf(o *op, ino meta.Ino) *node {
	for _, g := range o.grants {
		if g.Ino == ino && g.Kind > meta.LeaseNone {
			if n := lt.nodeOf(ino); n != nil && o.id > n.ignore && n.lease > meta.LeaseNone {
				return n
			}
			return nil
		}
	}
	return nil
}

// wallNow estimates the servers' wall clock, Unix nanoseconds.
func (ses *session) wallNow() int64 { return int64(ses.c.now) + ses.wall }

// tellWall takes the servers' clock from a frame that just came.
func (ses *session) tellWall(now int64) {
	if now != 0 {
		ses.wall = now - int64(ses.c.now)
	}
}

// stampAt returns the rules for a local operation. Servers at ClusterV1 compute the
// same times, except that they keep one that lies in the future.
func stampAt(now int64) rules.Stamp { return rules.Stamp{Now: now, Version: meta.ClusterV2} }

// stamp is the time of a local operation that changes these nodes: later than
// their last change.
func (lt *leases) stamp(nodes ...*node) int64 {
	now := lt.c.ses.wallNow()
	for _, n := range nodes {
		if n != nil && n.attrOK {
			now = max(now, stampAt(lt.c.ses.wallNow()).NextCtime(n.attr.Ctime))
		}
	}
	return now
}

// lastSeq is the last record of the log that changes the inode and is not
// durable; 0: none.
func (lb *logbook) lastSeq(ino meta.Ino) uint64 {
	if n := lb.c.leases.nodeOf(ino); n != nil && n.seq > lb.acked {
		return n.seq
	}
	return 0
}

// renewedValidity follows an answered Open, Resume or Renew sent at: the
// servers keep the session at least until two thirds of its life from then.
func (lt *leases) renewedValidity(at Time) {
	s := &lt.c.ses
	s.trustUntil = max(s.trustUntil, at+s.ttl*2/3)
	if lt.c.now < s.trustUntil {
		lt.lapsed = false
	}
}

// due does what the time asks for: the loss of validity, leases to give
// back.
func (lt *leases) due() {
	s := &lt.c.ses
	if s.id != 0 && s.phase != phaseEnded && !lt.lapsed && s.trustUntil != 0 && lt.c.now >= s.trustUntil {
		lt.lapsed = true
		lt.leaseLost()
	}
	lt.releaseDrained()
	lt.releaseIdle()
	lt.c.log.unstall()
}

// leaseLost runs when validity passed: lifetimes are over by C3, but pages of
// open files ask nobody.
func (lt *leases) leaseLost() {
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
		lt.c.notify.purgeLost(items)
	}
}

// releaseDrained gives directories back whose last lifetime is over.
func (lt *leases) releaseDrained() {
	if len(lt.draining) == 0 || lt.c.ses.phase != phaseReady {
		return
	}
	var done []*node
	for _, n := range lt.draining {
		if !lt.busy(n) && lt.lifetimesEnd(n) <= lt.c.now {
			done = append(done, n)
		}
	}
	lt.release(done)
}

// lifetimesEnd is when the kernel believes nothing of n any more.
func (lt *leases) lifetimesEnd(n *node) Time {
	end := n.attrUntil
	if n.dir != nil {
		end = max(end, n.dir.until)
	}
	return end
}

// releaseIdle gives back read leases that nobody used for long, and more of
// them when the table is full.
func (lt *leases) releaseIdle() {
	if lt.c.ses.phase != phaseReady || lt.turns.len == 0 {
		return
	}
	over := 0
	if lt.c.now >= lt.crowdedAt {
		over = lt.table.Len() - lt.c.cfg.MaxNodes
	}
	var idle []*node
	next, last := lt.turns.first, lt.turns.last
	for scanned := 0; next != nil && len(idle) < idleBatch && scanned < 2*idleBatch; scanned++ {
		n := next
		next = n.next
		if n == last {
			next = nil // behind it are those that were looked at
		}
		crowded := len(idle) < over
		if !crowded && n.used+idleTime > lt.c.now {
			break
		}
		if from := lt.idleFrom(n, crowded); from > lt.c.now {
			// Looked at again when it could be idle; the order by used stays
			// nearly one, for lifetimes are short.
			n.used = max(n.used, min(from-idleTime, lt.c.now+maxLife))
			if crowded {
				n.used = lt.c.now
			}
			lt.turns.moveToBack(n)
			continue
		}
		idle = append(idle, n)
	}
	if over > 0 {
		lt.crowdedAt = lt.c.now + crowdedPause
	}
	lt.release(idle)
}

// idleFrom is when a node may be given back. A crowded table waits for
// lifetimes only.
func (lt *leases) idleFrom(n *node, crowded bool) Time {
	end := lt.lifetimesEnd(n)
	switch {
	case lt.busy(n):
		return lt.c.now + idleTime
	case crowded:
		return end
	case n.lease == meta.LeaseWrite && !n.gone && n.at+idleWrite*idleTime > lt.c.now:
		return lt.c.now + idleTime // looked at in turn
	}
	return max(end, n.at) + idleTime
}

// busy reports whether a node must keep its lease.
func (lt *leases) busy(n *node) bool {
	if n.mutating > 0 || n.recalls > 0 || n.seq > lt.c.log.acked || n.rare.locking() {
		return true
	}
	if f, ok := lt.c.wb.files.Get(n.ino); ok && (f.inUse() || f.reads > 0) {
		return true
	}
	_, wanted := lt.acq.byIno.Get(n.ino)
	return wanted
}

// lastNameGone notes that an inode has no name any more: once the kernel has
// forgotten it and the servers have heard of it, everything is given back, so
// that its space is free.
func (lt *leases) lastNameGone(n *node) {
	n.gone = true
	lt.retire(n)
}

// retire gives an inode without names back if nobody uses it, and one of which
// nothing is known: a rename may have taken its last name.
func (lt *leases) retire(n *node) {
	if p, known := lt.c.pins.table.Get(n.ino); (n.gone || known && !n.attrOK) && !n.dying && n.lease > meta.LeaseNone && p.kernel == 0 && !lt.busy(n) {
		n.dying = true
		lt.dead = append(lt.dead, n)
	}
}

// releaseDead gives back what retire found.
func (lt *leases) releaseDead() {
	for len(lt.dead) > 0 && lt.c.ses.phase == phaseReady {
		k := min(len(lt.dead), idleBatch)
		var list []*node
		for _, n := range lt.dead[:k] {
			n.dying = false
			if m := lt.nodeOf(n.ino); m == n && !lt.busy(n) {
				list = append(list, n)
			}
		}
		lt.dead = lt.dead[k:]
		lt.release(list)
	}
	if len(lt.dead) == 0 {
		lt.dead = nil
	}
}

// release gives leases back.
func (lt *leases) release(nodes []*node) {
	var out []meta.Grant
	for _, n := range nodes {
		switch {
		case lt.c.locks.tellLocks(n) > 0: // given back next time
		case n.lease != meta.LeaseNone:
			n.ignore = lt.c.ops.last
			out = append(out, meta.Grant{Ino: n.ino})
			lt.lower(n, meta.LeaseNone)
		default:
			lt.tidy(n)
		}
		if m := lt.nodeOf(n.ino); m == n {
			// Not to be met again at the front at once.
			n.used = lt.c.now
			lt.turns.moveToBack(n)
		}
	}
	if len(out) > 0 {
		lt.c.send(&meta.Release{LogSeq: lt.c.log.acked, Leases: out})
	}
}

// timers tells when leases want to be looked at.
func (lt *leases) timers(want func(Time)) {
	if lt.c.ses.id != 0 && !lt.lapsed && lt.c.ses.trustUntil != 0 {
		want(lt.c.ses.trustUntil)
	}
	if lt.c.ses.phase != phaseReady {
		return
	}
	for _, n := range lt.draining {
		if !lt.busy(n) {
			want(max(lt.lifetimesEnd(n), lt.c.now+1))
		}
	}
	if n := lt.turns.first; n != nil {
		want(max(n.used+idleTime, lt.c.now+1))
	}
}

// loseLeases drops leases and log with their session, and makes the kernel
// forget.
func (lt *leases) loseLeases(err *errs.Error) (lost lostLog) {
	items := lt.everything()
	lt.c.locks.loseLocks(err) // first: who waits for one is noted with the lease
	lt.forgetLeases()
	lost = lt.c.log.onLost(err)
	lt.c.ses.trustUntil, lt.lapsed = 0, false
	for _, q := range [][]*op{lt.c.ops.reads, lt.c.ops.changes} {
		for _, o := range q {
			o.after = 0
		}
	}
	for i := range lt.c.ops.delayed {
		lt.c.ops.delayed[i].op.after = 0
	}
	lt.c.ops.flight.Scan(func(_ meta.OpID, o *op) bool { o.after = 0; return true })
	lt.c.credit = credit{c: lt.c}
	if len(items) > 0 {
		lt.c.notify.purgeLost(items)
	}
	return lost
}

// everything is all that the kernel may believe or hold.
func (lt *leases) everything() (items []Inval) {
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
			items = lt.c.notify.invalAttr(items, n) // the root, which is not pinned
		}
		if n.dir != nil && n.dir.until > lt.c.now && !lt.c.cfg.IncEpoch {
			n.dir.names.Scan(func(e *entry) bool {
				if lt.c.cache.runs(e) {
					items = append(items, Inval{Dir: n.ino, Name: e.name})
				}
				return true
			})
		}
		return true
	})
	return items
}

// forgetLeases drops every lease. What the kernel may still believe and what
// was lost stays noted.
func (lt *leases) forgetLeases() {
	var all []*node
	lt.table.Scan(func(_ meta.Ino, n *node) bool { all = append(all, n); return true })
	lt.recalls = nil
	for _, n := range all {
		n.seq, n.born, n.recalls, n.limit, n.changed, n.ignore = 0, 0, 0, meta.LeaseWrite, 0, 0
		if n.rare != nil {
			n.rare.refused, n.rare.renamed = 0, 0
		}
		if n.dir != nil {
			n.dir.unblock()
			n.dir.group = 0 // it was the session's
		}
		lt.lower(n, meta.LeaseNone)
		lt.tidy(n)
	}
}
