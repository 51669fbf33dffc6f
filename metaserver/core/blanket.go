package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// An agent's `git status` reads every file of its fork. A lease and a pin for each file would fill the leader's
// memory, and would all be claimed again after an election. So the only mount of a drive gets the blanket lease,
// a read lease on meta.EveryInode (rule S15). The leader then records only the mount's write leases, and treats
// the mount as having a read lease and a pin on every other inode. For example, an MCP client removes the file f:
//
//  1. The leader recalls f and its name from the holder, which may or may not cache them.
//  2. After the removal, the leader counts one pin on f, and tells the holder so.
//  3. The holder returns that pin at once, or when its kernel forgets f.
//
// A second mount that can write causes a recall of the blanket lease. The holder then reconnects and claims all that it has.

var blanketLease = meta.Grant{Ino: meta.EveryInode, Kind: meta.LeaseRead}

func (se *session) hasBlanket() bool { return se.hasLease(meta.EveryInode) }

// isListingLeases reports whether the session's claims replace its blanket lease.
func (se *session) isListingLeases() bool { return se.hasBlanket() && !se.claims.blanket }

// mayPin reports whether the session's kernel may refer to an inode.
func (se *session) mayPin(ino meta.Ino) bool { return se.hasBlanket() || se.pins.has(ino) }

// impliedLease returns the read lease that the blanket lease gives the session on an inode without a record, or nil.
func (se *session) impliedLease(ino meta.Ino) *lease {
	if ino >= meta.EveryInode || !se.hasBlanket() || se.hasLease(ino) {
		return nil
	}
	return &lease{holder: se, kind: meta.LeaseRead, logKind: meta.LeaseRead}
}

// possibleLease returns the session's recorded or implied lease on an inode, or nil.
func (se *session) possibleLease(ino meta.Ino) *lease {
	if l := se.lease(ino); l != nil {
		return l
	}
	return se.impliedLease(ino)
}

// mayKeepBlanket reports whether no other mount of the session's drive can take write leases. A mount of
// a subtree may not hold the blanket lease, because the recalls would show it the names outside.
func (se *session) mayKeepBlanket() bool {
	isOtherWriter := func(other *session) bool { return other != se && other.Leases && other.Mode == meta.ReadWrite }
	return se.drive.version >= meta.GateBlanketLease && se.Leases && !se.confined() &&
		!slices.ContainsFunc(se.drive.sessions, isOtherWriter) && !se.recalls.isRevoking(meta.EveryInode)
}

// blanketPauseTTLs is how long a session gets no blanket lease after it has had to list its leases: a minute.
// Otherwise each mount that comes and goes beside it would make it list them again.
const blanketPauseTTLs = 4

// offerBlanket grants the blanket lease to the only mount of a drive, once it has Config.BlanketAfter leases.
func (e *env) offerBlanket(st *stream) {
	se := st.session
	if !st.takesBlanket || se.hasBlanket() || len(se.leases.inodes) < e.cfg.BlanketAfter || e.now < se.leases.noBlanketUntil {
		return
	}
	if se.isOnlyMount() && se.mayGetLeases() && se.mayKeepBlanket() {
		se.drive.leases.raise(se, meta.EveryInode, meta.LeaseRead)
		e.sendProofs(st, []meta.Grant{blanketLease})
		e.send(st, &meta.Blanket{})
	}
}

// recallBlanketIfShared asks for the blanket lease if another mount can now write.
func (rc *recaller) recallBlanketIfShared(d *drive) {
	for _, l := range d.leases.recorded(meta.EveryInode) {
		if !l.holder.mayKeepBlanket() {
			rc.recallWithoutWaiting([]recallTarget{{holder: l.holder, ino: meta.EveryInode, mode: meta.RecallRelease}})
		}
	}
}

// refusesBlanketClaim makes a session reconnect and list its leases, if it claims a blanket lease that it may not keep.
func (rc *reclaimer) refusesBlanketClaim(st *stream) bool {
	se := st.session
	if !se.claims.blanket || se.mayKeepBlanket() && (se.hasBlanket() || !se.leasesKnown) {
		return false
	}
	rc.send(st, &meta.Recall{Items: []meta.RecallItem{{Ino: meta.EveryInode, Mode: meta.RecallRelease}}})
	rc.streams.close(st)
	return true
}

// pinUnderBlanket gives the holder of the blanket lease one pin on each of some orphans.
func (t *orphanTracker) pinUnderBlanket(se *session, orphans []meta.Ino) {
	if t.breaks.noImpliedPin {
		return
	}
	for _, ino := range orphans {
		se.pins.counts[ino]++
	}
	if se.stream == nil {
		return // reconcilePins repeats this
	}
	for batch := range slices.Chunk(orphans, maxUnlinkNotices) {
		t.send(se.stream, &meta.Blanket{Orphans: batch})
	}
}
