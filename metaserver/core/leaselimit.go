package core

import "agentdrive/metaserver/meta"

// Every lease uses memory on the leader, and clients keep theirs until their own caches are full. If
// a session exceeds Config.MaxLeases, the leader recalls its oldest read leases, a batch at a time. If
// all sessions together exceed Config.MaxGroupLeases, it recalls the leases of the session that has
// been quiet for longest, such as a sandbox whose agent has finished.

// leaseLimitBatch bounds the leases in one such recall, and the work of choosing them.
const leaseLimitBatch = 256

// quietTTLs is how long a session must have sent no operation before the group's limit takes its
// leases: 30 s. Taking them from a busy session would only make it fetch them again.
const quietTTLs = 2

// leaseAges lists the leases of a session, oldest first. Entries of released leases are
// removed lazily.
type leaseAges struct {
	list       []agedLease
	lastSerial uint64
	trimming   bool // the session is queued for enforceLeaseLimit, or its recall is in flight
}

// agedLease identifies a lease. A later lease on the same inode has a higher serial.
type agedLease struct {
	ino    meta.Ino
	serial uint64
}

// recordLeaseAge adds a new lease to the session's leaseAges and returns its serial.
func (se *session) recordLeaseAge(ino meta.Ino) uint64 {
	ages, held := &se.leases.ages, len(se.leases.inodes)
	if len(ages.list) > 2*held+leaseLimitBatch {
		kept := make([]agedLease, 0, held+leaseLimitBatch)
		for _, x := range ages.list {
			if se.findAged(x) != nil {
				kept = append(kept, x)
			}
		}
		ages.list = kept
	}
	ages.lastSerial++
	ages.list = append(ages.list, agedLease{ino, ages.lastSerial})
	return ages.lastSerial
}

// findAged returns the lease that x identifies, or nil if it has been released.
func (se *session) findAged(x agedLease) *lease {
	if l := se.lease(x.ino); l != nil && l.serial == x.serial {
		return l
	}
	return nil
}

// oldestLeases chooses up to n leases of at most the given kind to recall. Every lease that it
// examines moves to the end of the list, so that the next call makes progress.
func (se *session) oldestLeases(n int, kind meta.LeaseKind) []recallTarget {
	var targets []recallTarget
	ages := &se.leases.ages
	for examined := 0; len(targets) < n && examined < 2*leaseLimitBatch && len(ages.list) > 0; examined++ {
		x := ages.list[0]
		ages.list = ages.list[1:]
		l := se.findAged(x)
		if l == nil {
			continue
		}
		ages.list = append(ages.list, x)
		if l.kind <= kind && x.ino != meta.EveryInode && !l.draining && !se.recalls.isRevoking(x.ino) {
			targets = append(targets, recallTarget{holder: se, ino: x.ino, mode: meta.RecallRelease})
		}
	}
	return targets
}

// enforceLeaseLimit recalls a batch of leases from each session that has too many.
func (rc *recaller) enforceLeaseLimit() {
	sessions := rc.sessions.overLeaseLimit
	rc.sessions.overLeaseLimit = nil
	for _, se := range sessions {
		if se.ended || se.closing {
			continue
		}
		targets := se.oldestLeases(min(len(se.leases.inodes)-rc.cfg.MaxLeases, leaseLimitBatch), meta.LeaseRead)
		if len(targets) == 0 {
			se.leases.ages.trimming = false // the next grant checks again
			continue
		}
		rc.stats.Crowded += uint64(len(targets))
		rc.recall(targets, func() {
			se.leases.ages.trimming = false
			se.drive.leases.checkLimit(se)
		})
	}
}

// enforceGroupLimit recalls a batch of leases if the group has too many, and no such recall is in flight.
func (rc *recaller) enforceGroupLimit() {
	t := rc.sessions
	if t.leaseCount <= rc.cfg.MaxGroupLeases || t.trimmingGroup || rc.now < t.nextGroupTrim {
		return
	}
	var quietest *session
	for _, se := range t.all {
		quiet := rc.now-se.activeAt >= quietTTLs*rc.cfg.TTL && se.stream != nil && se.reclaimed && !se.closing
		if quiet && len(se.leases.inodes) > 0 && (quietest == nil || se.activeAt < quietest.activeAt) {
			quietest = se
		}
	}
	if quietest == nil {
		t.nextGroupTrim = rc.now + rc.tickInterval() // otherwise every event would scan all sessions
		return
	}
	targets := quietest.oldestLeases(min(t.leaseCount-rc.cfg.MaxGroupLeases, leaseLimitBatch), meta.LeaseWrite)
	t.trimmingGroup = len(targets) > 0
	rc.stats.Crowded += uint64(len(targets))
	rc.recall(targets, func() { t.trimmingGroup = false })
}
