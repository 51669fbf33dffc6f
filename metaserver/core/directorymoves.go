package core

import (
	"strings"

	"agentdrive/metaserver/meta"
)

// The holder of the drive lease moves directories to other parents in its log (rule C15). A log record
// recalls nothing, so it must not take a directory out of the subtree of a session that has leases in
// that directory. The holder was the only mount when it made the move, but another can arrive before the
// record does. So a session that takes leases in a subtree is opened only after all such records (rule S13).
//
// For example, the holder has moved /a/d to /b/d, and a mount of /a arrives:
//
//  1. The Open takes a latch, which keeps the drive lease from being granted until the session exists.
//  2. It recalls the drive lease, so that the holder makes no further moves.
//  3. It recalls the write lease on the root, which every move needs. That flushes the log. It works
//     after a reconnection and at a new leader too, where the drive lease is already gone.

func takesLeasesInSubtree(open *meta.Open) bool {
	return open.Leases && strings.Trim(open.Capability.Path, "/") != ""
}

// latchSpecs returns the latches that the mutation needs, in locking order.
func (m *mutation) latchSpecs() []latchSpec {
	specs := latchesFor(m.intent.Op, &m.touched)
	if m.awaitsMoves {
		specs = sortLatches(append(specs, latchSpec{latchKey{ino: meta.WholeDrive}, latchShared}))
	}
	return specs
}

// recallsOfMoves returns the next recall that an Open needs to end and flush the moves of directories.
func (m *mutation) recallsOfMoves() []recallTarget {
	if !m.awaitsMoves {
		return nil
	}
	leases := &m.se.drive.leases
	for _, l := range leases.on(meta.RootIno) {
		if l.possibleKind() == meta.LeaseWrite { // the recall of the drive lease precedes it
			return []recallTarget{{holder: l.holder, ino: meta.RootIno, mode: meta.RecallAttr}}
		}
	}
	if holder := leases.soleHolder(); holder != nil {
		return []recallTarget{{holder: holder, ino: meta.WholeDrive, mode: meta.RecallRelease}}
	}
	return nil
}
