package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A ListTree fills a client's cache, and the client uses only what the reply grants. So the leader
// owes it no flush (rule M3), and recalls leases only if the client asks for that.

// maxTreeRecalls is how often a ListTree recalls leases before it is answered with those that are free.
const maxTreeRecalls = 2

// treeWait is a ListTree that waits for recalls. It also lists files that no application has asked for,
// while the client's other misses wait behind it. So a holder that is dead, paused or unwilling
// delays it only until the deadline, and later ones not at all.
type treeWait struct {
	deadline    Time
	stopWaiting func()
}

// endTreeWaits continues the ListTrees whose deadline has passed. The leader's regular Ticks suffice for that.
func (rd *reader) endTreeWaits() {
	for len(rd.treeWaits) > 0 && rd.treeWaits[0].deadline <= rd.now {
		rd.ready.push(rd.treeWaits[0].stopWaiting)
		rd.treeWaits[0] = treeWait{}
		rd.treeWaits = rd.treeWaits[1:]
	}
}

// answersRecalls reports whether the session is connected, and has no recall that a ListTree would have given up on.
func (se *session) answersRecalls() bool {
	d, pending := se.drive, se.recalls.pending
	return se.stream != nil && (len(pending) == 0 || d.now-pending[0].started < d.responseGrace())
}

// treeRecalls returns the leases of other sessions that keep a result from being granted.
func (r *request) treeRecalls(op *meta.ListTree, res *meta.TreeResult) (targets []recallTarget) {
	se, d := r.se, r.se.drive
	if !op.Recall || r.executions > maxTreeRecalls || !se.mayGetLeases() || !d.leases.hasOtherHolders(se) {
		return nil
	}
	seen := map[meta.Ino]bool{}
	take := func(ino meta.Ino, isDir bool) {
		if seen[ino] || d.contention.isContended(ino) || isDir && d.isInUseByOthers(ino, se) {
			return
		}
		seen[ino] = true
		for _, l := range d.leases.on(ino) {
			switch {
			case l.holder == se || !l.holder.answersRecalls():
			case op.Write && se.mayGetWriteLease(ino):
				targets = append(targets, recallTarget{holder: l.holder, ino: ino, mode: meta.RecallRelease})
			case l.possibleKind() == meta.LeaseWrite:
				targets = append(targets, recallTarget{holder: l.holder, ino: ino, mode: meta.RecallDowngrade})
			}
		}
	}
	for i := range res.Pages {
		page := &res.Pages[i]
		if d.contention.isContended(page.Dir) || i > 0 && d.isInUseByOthers(page.Dir, se) {
			continue
		}
		take(page.Dir, true)
		for j := range page.Page.Entries {
			a := &page.Page.Entries[j].Attr
			take(a.Ino, a.IsDir())
		}
	}
	return targets
}

// isInUseByOthers reports whether another session has used a directory lately and is still at work.
// For example, a mount that has just filled a package store and then went quiet no longer uses it.
func (d *drive) isInUseByOthers(dir meta.Ino, se *session) bool {
	if d.contention.unusedByOthers(dir, se) {
		return false
	}
	use := d.contention.inodes[dir]
	return slices.ContainsFunc(d.sessions, func(other *session) bool {
		used := other.ID == use.lastWriter || other.ID == use.lastReader
		return used && other != se && d.now-other.activeAt < d.cfg.TTL/100
	})
}

// grantTree grants the directories and entries of a ListTree.
func (g *grantBuilder) grantTree(op *meta.ListTree, res *meta.TreeResult) {
	se, d := g.se, g.se.drive
	grant := func(current bool, ino meta.Ino) {
		kind := meta.LeaseRead
		if op.Write {
			kind = se.bestLease(ino)
		}
		g.grantIf(current, ino, kind)
	}
	for i := range res.Pages {
		page := &res.Pages[i]
		// The session's own removals elsewhere do not matter here, unlike in inodeIsCurrent: a
		// directory that lost entries has changed, and the page does not have its attributes.
		key := latchKey{ino: page.Dir}
		before := len(g.grants)
		grant(!d.latches.isLatched(key) && !d.changes.changedSince(key, g.asOf) || d.breaks.staleGrant, page.Dir)
		page.Granted = len(g.grants) > before
		if !page.Granted && !se.mayBeWriting(page.Dir) {
			continue // the client cannot use the entries without their names
		}
		for j := range page.Page.Entries {
			ino := page.Page.Entries[j].Attr.Ino
			grant(g.inodeIsCurrent(ino), ino)
		}
	}
}
