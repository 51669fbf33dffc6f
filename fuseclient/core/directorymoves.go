package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// Moving a directory to another parent depends on more than the inodes that it changes. It is local only
// if all of the following hold (rule C15):
//
//   - The mount has write leases on the destination and all its ancestors, and the directory is not one of
//     them. For example, after `mv a b/c/`, a REST call that moves b into a must recall b. That flushes
//     the log, so the servers refuse the REST call as a cycle, and not the record. Merges and undos recall
//     write leases too.
//   - The mount has the whole drive and the drive lease. So there is no mount of a subtree, whose leases in
//     the directory would have to be recalled. The leader flushes the log before it admits one.
//   - The drive has no quota, because the mount does not know how much the directory holds.

// planDirectoryMove returns the ancestors of the directory to. If the move cannot be local yet, it
// sets p.atServer or adds to p.wants.
func (c *Client) planDirectoryMove(p *plan, moved, to *node) (ancestors []*node) {
	if c.drive.grantedBy == 0 || c.ses.root != meta.RootIno || !c.credit.unlimited {
		p.atServer = true
		return nil
	}
	for n := to; n.ino != meta.RootIno; {
		parent := c.cache.verifiedParent(n)
		if n == moved || parent == nil || slices.Contains(ancestors, parent) {
			p.atServer = true
			return nil
		}
		ancestors, n = append(ancestors, parent), parent
	}
	for _, n := range ancestors {
		p.needWriteLease(c, n.ino)
	}
	return ancestors
}

// verifiedParent returns the parent of a directory, or nil unless a cached entry confirms node.parent.
func (ic *inodeCache) verifiedParent(dir *node) *node {
	parent := ic.c.leases.nodeOf(dir.parent)
	if !ic.c.leases.canRead(parent) || parent.dir == nil {
		return nil
	}
	found := false
	parent.dir.entries.Scan(func(e *entry) bool {
		found = e.valid && e.ino == dir.ino && !ic.nameChanging(parent, e.name)
		return !found
	})
	if !found {
		return nil
	}
	return parent
}
