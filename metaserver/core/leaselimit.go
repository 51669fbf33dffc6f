package core

import "agentdrive/metaserver/meta"

// Every lease uses memory on the leader. Clients release unused leases on their own. If a
// session still exceeds Config.MaxLeases, the leader recalls its oldest read leases, a batch
// at a time. Write leases are exempt: they may cover changes that have not arrived yet, and
// clients keep few unused ones.

// leaseLimitBatch bounds the leases in one such recall, and the work of choosing them.
const leaseLimitBatch = 256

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

// oldestReadLeases chooses up to n read leases to recall. Every lease that it examines moves
// to the end of the list, so that the next call makes progress.
func (se *session) oldestReadLeases(n int) []recallTarget {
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
		if l.kind == meta.LeaseRead && !l.draining && !se.recalls.isRevoking(x.ino) {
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
		targets := se.oldestReadLeases(min(len(se.leases.inodes)-rc.cfg.MaxLeases, leaseLimitBatch))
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
