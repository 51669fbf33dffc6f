package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// blanketLease is the read lease of a drive's only mount on all inodes (rule C17). The client keeps its
// leases and pins as it does without one. But the leader records only the write leases, so a Reclaim
// leaves out the rest, however many files the mount has read.
type blanketLease struct {
	c *Client

	held      bool
	confirmed bool             // on the current stream, whose replies therefore add no pins
	proof     *meta.LeaseProof // outlives the lease, like the read leases that it proves

	leftRecords bool // the leader has granted the lease on this stream, and still records the earlier leases and pins
}

// onBlanket takes the lease, and the pins that the leader has counted on orphans.
func (b *blanketLease) onBlanket(f *meta.Blanket) {
	b.leftRecords = b.leftRecords || !b.held
	b.held, b.confirmed = true, true
	for _, ino := range f.Orphans {
		p, _ := b.c.pins.table.Get(ino)
		p.replies++
		b.c.pins.table.Set(ino, p)
		b.c.pins.unpinIfUnused(ino)
	}
}

// onRenewed frees the leader's records from before the lease with a Reclaim, at a moment when nothing waits for the stream.
func (b *blanketLease) onRenewed() {
	if c := b.c; b.leftRecords && c.reqs.Len() == 0 && c.ops.inFlight.Len() == 0 && c.log.acked == c.log.last && !c.ses.closeSent {
		b.reconnect()
	}
}

func (b *blanketLease) streamDown() { b.confirmed, b.leftRecords = false, false }

// onRecall reports whether the recall asks for the blanket lease. If so, the client reconnects at once, and
// its Reclaim lists all leases and pins. The leader then repeats the recalls that it still needs.
func (b *blanketLease) onRecall(f *meta.Recall) bool {
	if !slices.ContainsFunc(f.Items, func(it meta.RecallItem) bool { return it.Ino == meta.EveryInode }) {
		return false
	}
	b.held = false
	b.reconnect()
	return true
}

func (b *blanketLease) reconnect() {
	ses := &b.c.ses
	b.c.emit(Disconnect{Stream: ses.stream})
	ses.leaveStream()
	ses.connect("", b.c.now)
}

// claimOn returns the lease that a Reclaim names for a node. An open file is named even under the blanket
// lease, because the leader grants an unlinked file only to a session whose lease it has on record.
func (b *blanketLease) claimOn(n *node) meta.LeaseKind {
	if n.lastSeq > b.c.log.acked {
		return meta.LeaseWrite
	}
	if b.held && n.lease == meta.LeaseRead {
		if _, open := b.c.wb.files.Get(n.ino); !open {
			return meta.LeaseNone
		}
	}
	return n.lease
}
