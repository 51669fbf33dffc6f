package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A synchronous removal can hit an inode that selfRecall has not blocked, because another
// mount may have renamed it onto the name after the kernel looked that up. Until the reply
// arrives, a local operation on that inode would assume a link that is gone. The rename has
// recalled the inode, so only leases that were granted after the lookup are concerned.

// lookupLead is how long before a removal the kernel is assumed to look up its name.
const lookupLead = Time(1e9)

// removals counts the synchronous mutations in flight that remove names.
type removals struct {
	count int
	since Time // when count was last zero
}

func (rm *removals) begin(body meta.Op, now Time) {
	if meta.Describe(body).Access != meta.RemovesNames {
		return
	}
	if rm.count == 0 {
		rm.since = now
	}
	rm.count++
}

func (rm *removals) end(body meta.Op) {
	if meta.Describe(body).Access == meta.RemovesNames {
		rm.count--
	}
}

// mayBeRemoved reports whether a removal in flight may hit an inode that body needs.
func (ic *inodeCache) mayBeRemoved(body meta.Op) bool {
	if ic.removals.count == 0 {
		return false
	}
	atRisk := func(ino meta.Ino) bool {
		n := ic.c.leases.nodeOf(ino)
		return n != nil && !n.private && n.grantedAt+lookupLead > ic.removals.since && (!n.attr.IsDir() || n.attr.Size == 0)
	}
	return slices.ContainsFunc(meta.Describe(body).Inodes, atRisk) || slices.ContainsFunc(dirsOf(body), atRisk)
}

// noteStale adds an inode that a removal has changed to the answer, if the kernel may cache its
// attributes (C11). The kernel updates only the inode that it looked up, and its request does
// not say which that was. No other mount can have renamed a private inode, but the adapter may have
// shown a rename an alias in its place. n may be nil.
func (ic *inodeCache) noteStale(r *request, n *node) {
	_, isRename := r.args.(*meta.Rename)
	if n != nil && (!n.private || isRename) && n.attrUntil > ic.c.now {
		r.stale = append(r.stale, n.ino)
	}
}
