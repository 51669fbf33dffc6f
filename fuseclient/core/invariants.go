package core

import (
	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// CheckInvariants verifies the client's counters and structures against each
// other. It is for tests and simulators; an error is a bug.
func (c *Client) CheckInvariants() error {
	var total, dirty, parts int
	bad := ""
	c.wb.files.Scan(func(ino meta.Ino, f *file) bool {
		total += f.dirty.cost()
		dirty += f.dirty.cost()
		for i, p := range f.parts {
			total += p.cost
			parts++
			if i > 0 && f.parts[i-1].number >= p.number {
				bad = "parts out of order"
			}
		}
		if (f.agedElem != nil) != (f.dirty.bytes > 0) {
			bad = "a file's age and its data disagree"
		}
		if len(f.parts) == 0 && len(f.waiters) > 0 {
			bad = "a file without parts has waiters"
		}
		return true
	})
	mutations := 0
	c.ops.inFlight.Scan(func(id meta.OpID, o *op) bool {
		if !o.read {
			mutations++
		}
		if o.id != id {
			bad = "operation under a wrong id"
		}
		return true
	})
	c.pins.table.Scan(func(_ meta.Ino, p pin) bool {
		if !p.isHeld() {
			bad = "pin without a reply"
		}
		return true
	})
	switch {
	case bad != "":
	case total != c.wb.buf.total || dirty != c.wb.buf.dirty || parts != c.wb.buf.parts:
		bad = "buffer accounts are wrong"
	case mutations != c.ops.mutationsInFlight:
		bad = "mutations in flight are miscounted"
	case c.ops.mutationsInFlight >= meta.OpWindow:
		bad = "more mutations in flight than the window"
	case c.wb.uploads.running > c.cfg.MaxPuts || c.wb.uploads.running < 0:
		bad = "uploads in flight are miscounted"
	default:
		if bad = c.checkLeases(); bad == "" {
			bad = c.checkData()
		}
	}
	if bad == "" {
		return nil
	}
	return errs.E("core.invariant", errs.Other, bad, nil)
}

// checkLeases is the part of CheckInvariants for leases, recalls and the log.
// It describes a violation, or returns "".
func (c *Client) checkLeases() (bad string) {
	if c.ses.phase == phaseEnded {
		return ""
	}
	l := &c.leases
	var locked, recalls, mutating btree.Map[meta.Ino, int]
	count := func(m *btree.Map[meta.Ino, int], ino meta.Ino) {
		n, _ := m.Get(ino)
		m.Set(ino, n+1)
	}
	c.reqs.Scan(func(_ ReqID, r *request) bool {
		for _, dir := range r.lockedDirs {
			count(&locked, dir)
		}
		return true
	})
	l.lockedDirs.Scan(func(dir meta.Ino, n int) bool {
		if m, _ := locked.Get(dir); m != n {
			bad = "locks of directories are miscounted"
		}
		return true
	})
	for _, rc := range l.recalls {
		for _, it := range rc.items {
			if it.hasNode {
				count(&recalls, it.Ino)
			}
		}
	}
	c.ops.inFlight.Scan(func(_ meta.OpID, o *op) bool {
		if o.touched != nil {
			for _, ino := range o.touched.inos {
				count(&mutating, ino)
			}
		}
		return true
	})
	draining := 0
	l.table.Scan(func(ino meta.Ino, n *node) bool {
		if m, _ := recalls.Get(ino); m != int(n.recalls) {
			bad = "recalls of a node are miscounted"
		}
		if m, _ := mutating.Get(ino); m > int(n.mutating) {
			bad = "changes of a node are miscounted"
		}
		if n.draining {
			draining++
		}
		if b := n.checkInvariants(); b != "" {
			bad = b
		}
		return true
	})
	switch {
	case bad != "":
		return bad
	case draining != len(l.draining):
		return "draining directories are miscounted"
	case l.lru.len != l.table.Len():
		return "the order of use and the table disagree"
	case locked.Len() != l.lockedDirs.Len():
		return "locks of directories are miscounted"
	}
	return c.checkLog()
}

// checkInvariants describes a violation within one node, or returns "".
func (n *node) checkInvariants() string {
	switch {
	case n.recalls == 0 && n.recallLimit != meta.LeaseWrite:
		return "a node is limited without a recall"
	case n.readExtra().locks.inFlight < 0 ||
		!n.localLocks && len(n.readExtra().locks.unsyncedOwners)+len(n.readExtra().locks.waits) > 0:
		return "locks of a node are miscounted"
	case n.recalls < 0 || n.mutating < 0:
		return "a node has a negative count"
	case n.lease > meta.LeaseNone:
	case n.attrValid || n.readExtra().target != nil || n.draining:
		return "an inode is cached without a lease"
	case n.dir != nil && n.dir.listedTo != 0:
		return "a listing is cached without a lease"
	}
	if n.dir == nil {
		return ""
	}
	bad := ""
	n.dir.entries.Scan(func(e *entry) bool {
		switch {
		case e.valid && n.lease == meta.LeaseNone:
			bad = "an entry is cached without a lease"
		case e.mutating < 0 || e.recalls < 0:
			bad = "an entry has a negative count"
		case e.until > n.dir.until:
			bad = "an entry's timeout exceeds its directory's"
		}
		return bad == ""
	})
	return bad
}

// checkLog describes a violation in the log, or returns "".
func (c *Client) checkLog() string {
	l := &c.log
	bytes, unsent := 0, 0
	for i, r := range l.recs {
		if r.seq != l.acked+1+uint64(i) {
			return "the log has gaps"
		}
		bytes += r.bytes
		if r.seq > l.sent {
			unsent += r.bytes
		}
	}
	switch {
	case bytes != l.bytes || unsent != l.unsent:
		return "bytes of the log are miscounted"
	case l.last != l.acked+uint64(len(l.recs)):
		return "the log's length and last record disagree"
	case l.sent < l.acked || l.sent > l.last:
		return "the log was sent beyond its ends"
	case len(l.stalled) != len(l.resume):
		return "stalled operations are miscounted"
	}
	return ""
}

// CountedPins returns the pins that the leader should have on record, by ascending inode. It is for simulators.
func (c *Client) CountedPins() (counted []meta.Pin) {
	c.pins.table.Scan(func(ino meta.Ino, p pin) bool {
		if p.replies > 0 {
			counted = append(counted, meta.Pin{Ino: ino, Count: p.replies})
		}
		return true
	})
	return counted
}
