package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A mount that is alone on its drive should not have to ask before it changes an inode that it has only
// read so far. So it gets the drive lease, a write lease on meta.WholeDrive, under which it upgrades its
// read leases to write leases by itself (rule S12).
//
// The leader learns of an upgrade only from a log record, or when it takes the drive lease back. Until
// then, it treats every lease of the holder as a write lease. For example, the holder has read the files
// a and b, and then writes to a. An MCP client reads b:
//
//  1. The read finds that the holder may have changed b, and recalls b.
//  2. Every recall is preceded by a recall of the drive lease. The holder stops upgrading, and lists a
//     in an Upgraded frame. That needs no flush and no invalidation.
//  3. From then on a has a write lease and b a read lease, so further reads recall only a.
//  4. The holder's next Acquire gets the drive lease again.

// soleHolder returns the session that may be upgrading its leases, or nil.
func (t *leaseTable) soleHolder() *session {
	if held := t.recorded(meta.WholeDrive); len(held) > 0 && held[0].logKind == meta.LeaseWrite {
		return held[0].holder
	}
	return nil
}

func (se *session) holdsDrive() bool { return se.drive.leases.soleHolder() == se }

// possibleKind returns the strongest lease that the client may have.
func (l *lease) possibleKind() meta.LeaseKind {
	if l.kind == meta.LeaseRead && l.holder.holdsDrive() {
		return meta.LeaseWrite
	}
	return l.kind
}

// mayBeWriting reports whether the session may have the write lease on an inode.
func (se *session) mayBeWriting(ino meta.Ino) bool {
	l := se.lease(ino)
	return l != nil && l.possibleKind() == meta.LeaseWrite
}

// isOnlyMount reports whether no other session on the drive takes leases.
func (se *session) isOnlyMount() bool {
	return !slices.ContainsFunc(se.drive.sessions, func(other *session) bool { return other != se && other.Leases })
}

// mayGetDriveLease reports whether the session is the only mount of its drive, and
// nothing is in progress that relies on its leases staying as they are. A mutation with latches may
// have made its recalls already, and an unfinished downgrade would undo a later upgrade.
func (se *session) mayGetDriveLease() bool {
	d := se.drive
	if !se.mayGetLeases() || se.stream == nil || !se.stream.takesDriveLease || d.reclaims.awaitsAny() {
		return false
	}
	if !se.isOnlyMount() && !d.breaks.driveBesideOthers {
		return false
	}
	settled := len(d.latches.byKey) == 0 && len(se.recalls.pending) == 0 && se.leases.downgrading == 0
	return (settled || d.breaks.driveUnsettled) && se.mayGetWriteLease(meta.WholeDrive)
}

// grantDriveLease adds the drive lease to the grants of a reply, if the session may have it.
func (g *grantBuilder) grantDriveLease() {
	if g.se.mayGetDriveLease() && g.se.isOnlyUser(meta.WholeDrive) {
		g.grant(meta.WholeDrive, meta.LeaseWrite)
	}
}

// upgrade records that the session has turned its read lease on an inode into a write lease. It does
// nothing unless the drive lease allows that.
func (se *session) upgrade(ino meta.Ino) {
	l := se.possibleLease(ino)
	if l != nil && ino != meta.EveryInode && l.logKind == meta.LeaseRead && !l.accessOnly && se.holdsDrive() && se.isOnlyUser(ino) {
		se.drive.leases.raise(se, ino, meta.LeaseWrite)
	}
}

func (rc *recaller) onUpgraded(st *stream, f *meta.Upgraded) {
	st.takesDriveLease = true
	for _, ino := range f.Inos {
		st.session.upgrade(ino)
	}
}

// recallDriveLease asks for the drive lease, if a session has it and has not been asked yet.
func (rc *recaller) recallDriveLease(d *drive) {
	if holder := d.leases.soleHolder(); holder != nil && !holder.recalls.isRevoking(meta.WholeDrive) {
		target := recallTarget{holder: holder, ino: meta.WholeDrive, mode: meta.RecallRelease}
		rc.recallFrom(holder, []recallTarget{target}, &waiter{then: func() {}})
	}
}
