package core

import (
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A client that reconnects declares the leases and locks that it holds. These are its claims. A
// leader that did not grant them cannot simply believe a confined or untrusted session, because a
// modified client could claim any inode and so block the other sessions. The leader therefore looks
// up the claimed inodes in the state (see claimCheck), and drops the claims that cannot be true.
//
// For example, a mount of /a reconnects to a new leader and claims write leases on /a/x, on /b/y,
// and on an inode that does not exist. /a/x is inside its subtree, so that claim passes. /b/y is
// outside, so that claim is dropped. The third claim passes if the inode's number is from a range
// that was allocated to the session, because the log that the mount is about to send may create it.

// unverifiedClaims returns, ascending, the inodes on which a session claims a lease
// or lock, and has neither according to this leader. When the blanket lease ends, that is every
// claimed lease, because the session could have reported the upgrade of any number.
func (se *session) unverifiedClaims() []meta.Ino {
	var inos []meta.Ino
	listing := se.isListingLeases()
	for _, g := range se.claims.leases {
		if g.Kind > meta.LeaseNone && (listing || !se.hasLease(g.Ino)) {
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

// locate returns where the check found an inode, relative to the session's subtree. owned reports
// that the session's right to the inode is certain: this leader has granted it a lease, or the inode
// does not exist yet and has a number that only this session may use.
func (c *claimCheck) locate(ino meta.Ino) (place state.Place, owned bool) {
	se := c.stream.session
	i, found := slices.BinarySearch(c.inos, ino)
	switch {
	case !found: // the session had a lease when the check began, but may have given it up since
		return state.Inside, se.hasLease(ino)
	case c.places[i] == state.Nowhere: // the session's log may create the inode
		return state.Nowhere, se.ownsNumber(ino)
	case !se.confined():
		return state.Inside, false
	}
	return c.places[i], false
}

// dropUnverifiedClaims removes the claims that the check did not confirm. Such a claim does not end the
// session, because a correct client can make it: the client may hold a lease on a file whose last name
// in the subtree it has removed itself.
func (se *session) dropUnverifiedClaims(c *claimCheck) {
	d := se.drive
	if d.breaks.unverifiedClaims {
		return
	}
	se.claims.reject(func(g meta.Grant) bool {
		place, owned := c.locate(g.Ino)
		// A proof shows that the inode has existed, so no other session's log will create it.
		deleted := place == state.Nowhere && se.orderOf(g).compare(byCreation) > 0
		// A lease from an earlier leader is believed only until this leader knows the session's
		// leases. Until then an inode can change only under another session's write lease, so
		// a change since the check began disproves the claim.
		inherited := (place == state.Inside || deleted) && !se.leasesKnown && !d.changes.stampedSince(g.Ino, c.token)
		// A log can create an inode only below a directory on which the session has a write lease.
		unreachable := place == state.Nowhere && se.untrusted && se.leasesKnown && se.leases.writes == 0
		implied := place == state.Inside && se.hasBlanket()
		return unreachable || !owned && !inherited && !implied
	})
	checksTable := se.untrusted && se.leasesKnown
	for i := range se.claims.leases {
		g := &se.claims.leases[i]
		if checksTable && se.hasLease(g.Ino) {
			g.Kind = min(g.Kind, se.leaseKind(g.Ino))
		} else if place, _ := c.locate(g.Ino); checksTable && place == state.Inside { // only the blanket lease covers it
			g.Kind = meta.LeaseRead
		}
		if !se.mayWriteLocally() {
			g.Kind = meta.LeaseRead
		}
	}
	se.claims.locks = slices.DeleteFunc(se.claims.locks, func(l meta.FileLock) bool {
		place, owned := c.locate(l.Ino)
		if lease := se.lease(l.Ino); checksTable && !se.locksUnknown && (lease != nil || !owned) {
			// This leader knows all locks, except those that the client has decided locally
			// under a lease that lets it manage the inode's locks.
			return (lease == nil || !lease.managesLocks) && len(d.locks.table.OwnedOn(l.Ino, se.ID)) == 0
		}
		// A session of the whole drive can also lock an inode that no longer exists, such as an open
		// file that was deleted while its mount had no session.
		return se.confined() && !owned && place != state.Inside
	})
}
