package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// driveLease is the right of a drive's only mount to upgrade its read leases to write leases without
// asking (rule C14). With it, the mount changes whatever it has read at the speed of files that it
// created itself. The leader grants it with the reply to an Acquire, and recalls it before any other lease.
type driveLease struct {
	c *Client

	enabled  bool // the servers understand meta.Upgraded
	declared bool // the leader has been told so on the current stream

	grantedBy meta.OpID        // the last operation whose reply granted it; 0 while it is not held
	proof     *meta.LeaseProof // outlives the lease, like the upgrades that it proves

	unreported []meta.Ino // upgrades under the blanket lease: see reportUpgrades
}

// declare tells the leader that the mount understands the drive lease.
func (dl *driveLease) declare() {
	if dl.enabled && !dl.declared && dl.c.ses.phase == phaseReady && dl.c.changesLocally() {
		dl.declared = true
		dl.c.send(&meta.Upgraded{})
	}
}

// takeGrant records the drive lease if a reply grants it, and returns the other grants.
func (dl *driveLease) takeGrant(o *op, grants []meta.Grant) []meta.Grant {
	last := len(grants) - 1
	if last < 0 || grants[last] != (meta.Grant{Ino: meta.WholeDrive, Kind: meta.LeaseWrite}) {
		return grants
	}
	dl.grantedBy = max(dl.grantedBy, o.id)
	return grants[:last]
}

// upgrade turns n's read lease into a write lease, if the drive lease allows that. A lease that was
// lowered after the drive lease was requested stays as it is: the leader may not have finished lowering it.
func (dl *driveLease) upgrade(n *node) {
	if n == nil || dl.grantedBy <= n.releasedAfter || n.lease != meta.LeaseRead {
		return
	}
	if n.attrValid && n.recalls == 0 && !n.draining && dl.c.leases.usableLease(n) == meta.LeaseRead {
		n.lease, n.upgraded = meta.LeaseWrite, true
		if dl.c.blanket.held {
			dl.unreported = append(dl.unreported, n.ino)
		}
		dl.c.credit.refill()
	}
}

// reportUpgrades precedes the records that use upgrades. Under the blanket lease, the leader has no other way to
// know which inodes a removal may change, and so which results of this session's reads it must not grant.
func (dl *driveLease) reportUpgrades() {
	inos := slices.DeleteFunc(dl.unreported, func(ino meta.Ino) bool {
		n := dl.c.leases.nodeOf(ino)
		return n == nil || !n.upgraded || n.lease != meta.LeaseWrite
	})
	dl.unreported = nil
	dl.report(inos)
}

func (dl *driveLease) report(upgraded []meta.Ino) {
	for batch := range slices.Chunk(upgraded, pinsPerReclaim) {
		dl.c.send(&meta.Upgraded{Inos: batch})
	}
}

// onRecall gives the drive lease up if the recall asks for that, and reports the upgrades.
func (dl *driveLease) onRecall(f *meta.Recall) {
	if !slices.ContainsFunc(f.Items, func(it meta.RecallItem) bool { return it.Ino == meta.WholeDrive }) {
		return
	}
	dl.grantedBy = 0
	var inos []meta.Ino
	dl.c.leases.table.Scan(func(ino meta.Ino, n *node) bool {
		if n.upgraded && n.lease == meta.LeaseWrite && !dl.c.breaksRule("C14-no-report") {
			inos = append(inos, ino)
		}
		n.upgraded = false
		return true
	})
	dl.report(inos)
}

// streamDown ends the drive lease. The next Reclaim declares the upgraded leases as write leases.
func (dl *driveLease) streamDown() { dl.declared, dl.grantedBy, dl.unreported = false, 0, nil }
