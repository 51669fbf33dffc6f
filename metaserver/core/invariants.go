package core

import (
	"fmt"
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
)

// CheckInvariants returns an error if the state between two steps is inconsistent. It is for
// tests and simulators: its cost is proportional to the number of leases.
func (s *Server) CheckInvariants() error {
	for _, se := range s.sessions.all {
		if err := se.checkLeases(); err != nil {
			return fmt.Errorf("session %d: %w", se.ID, err)
		}
		if err := se.checkRecalls(); err != nil {
			return fmt.Errorf("session %d: %w", se.ID, err)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.sessions.drives)) {
		d := s.sessions.drives[id]
		for _, err := range []error{d.leases.check(), d.checkCounters(), d.latches.check()} {
			if err != nil {
				return fmt.Errorf("drive %d: %w", id, err)
			}
		}
	}
	if len(s.ready) > 0 {
		return fmt.Errorf("%d continuations are ready and have not run", len(s.ready))
	}
	return nil
}

func (se *session) checkLeases() error {
	writes := 0
	for ino := range se.leases.inodes {
		switch l := se.lease(ino); {
		case l == nil:
			return fmt.Errorf("inode %d is in its index, but has no lease of it", ino)
		case l.kind == meta.LeaseNone || l.logKind > l.kind:
			return fmt.Errorf("its lease on inode %d has kind %d, and %d for its log", ino, l.kind, l.logKind)
		case l.kind == meta.LeaseWrite && !se.mayWriteLocally():
			return fmt.Errorf("it is %v and has a write lease on inode %d", se.Mode, ino)
		case l.kind == meta.LeaseWrite:
			writes++
		}
	}
	if writes != se.leases.writes {
		return fmt.Errorf("it has %d write leases, and counts %d", writes, se.leases.writes)
	}
	aged := 0
	for _, x := range se.leases.ages.list {
		if se.findAged(x) != nil {
			aged++
		}
	}
	if aged != len(se.leases.inodes) {
		return fmt.Errorf("it has %d leases, of which %d are listed by age", len(se.leases.inodes), aged)
	}
	return nil
}

func (se *session) checkRecalls() error {
	revoking := map[meta.Ino]int{}
	for _, r := range se.recalls.pending {
		for _, it := range r.items {
			if revokes(it.mode) {
				revoking[it.ino]++
			}
		}
		if r.acked && r.ackedSeq <= se.LastLogSeq {
			return fmt.Errorf("recall %d is acknowledged and applied, but has not completed", r.id)
		}
	}
	if !maps.Equal(revoking, se.recalls.revoking) {
		return fmt.Errorf("its recalls revoke %v, and it counts %v", revoking, se.recalls.revoking)
	}
	return nil
}

func (t *leaseTable) check() error {
	for _, l := range t.recorded(meta.EveryInode) {
		if t.hasOtherWriters(l.holder) && !t.breaks.noImpliedLease {
			return fmt.Errorf("session %d has the blanket lease beside another's write lease", l.holder.ID)
		}
	}
	for ino, n := range t.inodes {
		if len(n.leases) == 0 {
			return fmt.Errorf("inode %d is in the lease table without a lease", ino)
		}
		for i, l := range n.leases {
			switch se := l.holder; {
			case l.kind == meta.LeaseWrite && len(n.leases) > 1:
				return fmt.Errorf("session %d holds inode %d for writing beside %d others", se.ID, ino, len(n.leases)-1)
			case se.ended || se.leases.inodes[ino] != n:
				return fmt.Errorf("the lease on inode %d is not in the index of session %d", ino, se.ID)
			case i > 0 && n.leases[i-1].holder.ID >= se.ID:
				return fmt.Errorf("the leases on inode %d are out of order", ino)
			}
		}
	}
	return nil
}

func (d *drive) checkCounters() error {
	holders, writers, missing, absent := 0, 0, 0, map[latchKey]int{}
	for _, se := range d.sessions {
		for _, name := range se.leases.absent {
			absent[latchKey{se.leases.absentIn, name}]++
		}
		if len(se.leases.inodes) > 0 {
			holders++
		}
		if se.leases.writes > 0 {
			writers++
		}
		if !se.leasesKnown {
			missing++
		}
	}
	if holders != d.leases.holders || writers != d.leases.writers || missing != len(d.reclaims.missing) {
		return fmt.Errorf("%d sessions hold leases, %d write leases, and %d must reclaim; the counters say %d, %d and %d",
			holders, writers, missing, d.leases.holders, d.leases.writers, len(d.reclaims.missing))
	}
	if !maps.Equal(absent, d.leases.absent) {
		return fmt.Errorf("leases cover the absence of %v, and the table counts %v", absent, d.leases.absent)
	}
	if missing == 0 && len(d.reclaims.missingLocks) == 0 && len(d.reclaims.waiting) > 0 {
		return fmt.Errorf("%d operations wait although all sessions have reclaimed", len(d.reclaims.waiting))
	}
	return nil
}

func (t *latchTable) check() error {
	for key, l := range t.byKey {
		if !l.isHeld() {
			return fmt.Errorf("latch %v is not held, and has %d waiters", key, len(l.queue))
		}
		if l.count[latchExclusive] > 0 && l.count != [3]int{latchExclusive: 1} {
			return fmt.Errorf("exclusive latch %v is held more than once", key)
		}
	}
	return nil
}
