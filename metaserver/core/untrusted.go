package core

import (
	"fmt"
	"slices"

	"agentdrive/metaserver/meta"
)

// A new leader cannot tell a true claim from a false one. So an untrusted session gets nothing
// whose claim could cost another session anything: no write lease, no log and no credit. Its
// read leases yield to a writer, and its locks are installed beside those that they conflict with.

// evictUntrustedHolders makes way for a write lease that the client of writer already has. A
// correct client has no lease beside that, so theirs end at once.
func (t *sessionTable) evictUntrustedHolders(writer *session, ino meta.Ino) {
	table := &writer.drive.leases
	for i := len(table.on(ino)) - 1; i >= 0; i-- {
		if se := table.on(ino)[i].holder; se.untrusted {
			table.lower(se, ino, meta.LeaseNone)
			if !se.closing {
				t.evict(se, fmt.Sprintf("it claims inode %d, which another session holds", ino))
			}
		}
	}
}

// settleUntrustedClaims resolves the conflicts between se's claims and other sessions' leases
// in which one side is untrusted.
func (t *sessionTable) settleUntrustedClaims(se *session) {
	switch d := se.drive; {
	case se.mayWriteLocally() && !se.leasesKnown:
		for _, g := range se.claims.leases {
			if g.Kind == meta.LeaseWrite {
				t.evictUntrustedHolders(se, g.Ino)
			}
		}
	case se.untrusted && se.leasesKnown:
		// A new lock would keep the holder of a write lease from reporting those that it granted.
		se.claims.locks = slices.DeleteFunc(se.claims.locks, func(l meta.FileLock) bool {
			delegated := slices.ContainsFunc(d.leases.on(l.Ino), func(l lease) bool { return l.managesLocks })
			return delegated && len(d.locks.table.OwnedOn(l.Ino, se.ID)) == 0
		})
	}
}
