package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A read into the page cache is answered during a recall, because the invalidation may be
// waiting for its locked pages. But the invalidation may also have passed them already. They
// would then outlive the Ack until the adapter drops them (C6), and a mapping does not wait
// for that. So they are invalidated again before the Ack.

// maxRepeatedInvals bounds how long a process that keeps faulting can delay a recall.
const maxRepeatedInvals = 16

// releases reports whether the recall ends the lease on an inode.
func (rc *recall) releases(ino meta.Ino) bool {
	return slices.ContainsFunc(rc.items, func(it recallItem) bool { return it.Ino == ino && it.Mode == meta.RecallRelease })
}

// notePagesRead is called when a read is answered.
func (c *Client) notePagesRead(o ReadFile) {
	if o.Direct || !c.leases.hasPendingRecall(o.Ino) {
		return
	}
	c.leases.progress++ // the invalidation may be waiting for a page behind many readers
	for _, rc := range c.leases.recalls {
		if rc.releases(o.Ino) && rc.repeats < maxRepeatedInvals {
			rc.pagesRead = append(rc.pagesRead, Inval{Ino: o.Ino, Off: o.Off, Len: uint64(o.Len)})
		}
	}
}

// invalidatePagesRead takes a recall back to its invalidation, if pages were read meanwhile.
func (c *Client) invalidatePagesRead(rc *recall) {
	if !rc.invalidated || len(rc.pagesRead) == 0 {
		return
	}
	items := rc.pagesRead
	rc.pagesRead, rc.invalidated = nil, false
	rc.repeats++
	c.inval.invalidate(items, func() { c.onRecallInvalidated(rc) })
}

// delaysRecall reports whether answering a read would make a recall repeat its invalidation
// for a second time.
func (c *Client) delaysRecall(o ReadFile) bool {
	return !o.Direct && c.leases.hasPendingRecall(o.Ino) &&
		slices.ContainsFunc(c.leases.recalls, func(rc *recall) bool { return rc.repeats > 0 && rc.releases(o.Ino) })
}
