package core

import (
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// unverifiedClaims returns, ascending, the inodes on which a session claims a lease
// or lock, and has neither according to this leader.
func (se *session) unverifiedClaims() []meta.Ino {
	var inos []meta.Ino
	for _, g := range se.claims.leases {
		if g.Kind > meta.LeaseNone && !se.hasLease(g.Ino) {
			inos = append(inos, g.Ino)
		}
	}
	for _, l := range se.claims.locks {
		if !se.hasLease(l.Ino) && len(se.drive.locks.table.OwnedOn(l.Ino, se.ID)) == 0 {
			inos = append(inos, l.Ino)
		}
	}
	slices.Sort(inos)
	return slices.Compact(inos)
}

// locate returns where the check found an inode, and whether the session is known to own it.
func (c *claimCheck) locate(ino meta.Ino) (place state.Place, owned bool) {
	se := c.stream.session
	i, found := slices.BinarySearch(c.inos, ino)
	switch {
	case !found: // this leader granted it, but an earlier release may have taken effect since
		return state.Inside, se.hasLease(ino)
	case c.places[i] == state.Nowhere: // its log may create it
		return state.Nowhere, se.ownsNumber(ino)
	case !se.confined():
		return state.Inside, false
	}
	return c.places[i], false
}

// dropUnverifiedClaims removes the claims that the check did not confirm. A correct client can
// make one: on a file whose last name in the subtree it removed itself.
func (se *session) dropUnverifiedClaims(c *claimCheck) {
	d := se.drive
	if d.breaks.unverifiedClaims {
		return
	}
	se.claims.reject(func(g meta.Grant) bool {
		place, owned := c.locate(g.Ino)
		// A proof shows that the inode has existed, so no other session's log will create it.
		deleted := place == state.Nowhere && se.orderOf(g).compare(byCreation) > 0
		// Only a leader that does not know the session's leases yet accepts others. While it
		// waits for them, an inode can change only under another session's write lease.
		inherited := (place == state.Inside || deleted) && !se.leasesKnown && !d.changes.stampedSince(g.Ino, c.token)
		// A log can create an inode only below one that the session holds for writing.
		unreachable := place == state.Nowhere && se.untrusted && se.leasesKnown && se.leases.writes == 0
		return unreachable || !owned && !inherited
	})
	checksTable := se.untrusted && se.leasesKnown
	for i := range se.claims.leases {
		g := &se.claims.leases[i]
		if checksTable && se.hasLease(g.Ino) {
			g.Kind = min(g.Kind, se.leaseKind(g.Ino))
		}
		if !se.mayWriteLocally() {
			g.Kind = meta.LeaseRead
		}
	}
	se.claims.locks = slices.DeleteFunc(se.claims.locks, func(l meta.FileLock) bool {
		place, owned := c.locate(l.Ino)
		if lease := se.lease(l.Ino); checksTable && (lease != nil || !owned) {
			// This leader knows all locks but those that the client has granted itself.
			return (lease == nil || !lease.managesLocks) && len(d.locks.table.OwnedOn(l.Ino, se.ID)) == 0
		}
		return !owned && place != state.Inside
	})
}
