package core

import (
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Leases are granted with replies. A reply lists the inodes whose data in it the client may
// cache, and the client uses the rest of the reply only once. An inode is granted only if
// the reply is still current for it: the inode has not changed since it was read, no
// mutation has latched it, and no other session holds its write lease.

// mayGetLeases reports whether the session may be granted any lease now.
func (se *session) mayGetLeases() bool {
	d := se.drive
	return se.Leases && se.reclaimed && !se.closing && se.grantBlocks == 0 && !d.barrier.withholds(meta.LeaseRead)
}

// mayGetWriteLease reports whether the session's mode and client, the inode's contention and the
// drive's barriers allow a write lease.
func (se *session) mayGetWriteLease(ino meta.Ino) bool {
	return !se.drive.contention.isContended(ino) && se.mayHoldWriteLease(ino)
}

// mayHoldWriteLease is mayGetWriteLease regardless of contention.
func (se *session) mayHoldWriteLease(ino meta.Ino) bool {
	d := se.drive
	return se.mayWriteLocally() && !d.barrier.withholds(meta.LeaseWrite) && !se.couldLoseClaims() &&
		d.reclaims.allowsGrant(se, ino, meta.LeaseWrite) && !d.locks.table.SharedByOthers(ino, se.ID)
}

// isOnlyUser reports whether no other session has a lease on an inode (rule S7).
func (se *session) isOnlyUser(ino meta.Ino) bool {
	return se.drive.leases.kindOfOthers(ino, se) == meta.LeaseNone || se.drive.breaks.grantDespiteOther
}

// bestLease returns the strongest lease that the session can get without a recall.
func (se *session) bestLease(ino meta.Ino) meta.LeaseKind {
	if se.mayGetWriteLease(ino) && se.isOnlyUser(ino) && se.drive.latches.allowsWriteLease(ino, se) {
		return meta.LeaseWrite
	}
	return meta.LeaseRead
}

// isUnleasedOrphan reports whether an inode has no name and the session has no lease on it.
// Such an inode is not granted. It exists only for the sessions that had it when it lost its
// last name, and any other would not be told when it is deleted.
func (se *session) isUnleasedOrphan(a *meta.Attr) bool {
	return a != nil && a.Ino != 0 && a.Nlink == 0 && !se.hasLease(a.Ino)
}

// isCacheable reports whether an outcome is a result, or says that a name or extended
// attribute does not exist.
func isCacheable(o *meta.Outcome) bool {
	return o.Err == nil || o.Err.Kind == errs.NotExist || o.Err.Kind == errs.NoAttr
}

// inodeAttr returns the attributes in a result about one inode, or nil.
func inodeAttr(o *meta.Outcome) *meta.Attr {
	switch res := o.Result.(type) {
	case *meta.AttrResult:
		return &res.Attr
	case *meta.MapResult:
		return &res.Attr
	}
	return nil
}

// grantsOfRead grants the leases for the reply to a read that was issued with the token.
func grantsOfRead(se *session, op meta.Op, o *meta.Outcome, token Token) []meta.Grant {
	if !se.mayGetLeases() || !isCacheable(o) {
		return nil
	}
	g := grantBuilder{se: se, asOf: token}
	switch op := op.(type) {
	case *meta.Lookup:
		g.grantIf(g.nameIsCurrent(op.Parent, op.Name), op.Parent, meta.LeaseRead)
		g.grantEntries(o, se.leaseKind(op.Parent))
	case *meta.LookupFile:
		return grantsOfRead(se, &op.Lookup, o, token)
	case *meta.ReadDir:
		if o.Err == nil {
			g.grantIf(g.inodeIsCurrent(op.Dir), op.Dir, meta.LeaseRead)
			g.grantListedEntries(op.Dir, o, se.leaseKind(op.Dir))
		}
	case *meta.FindAbsent:
		if absent, ok := o.Result.(*meta.NamesResult); ok {
			g.grantAbsence(op.Dir, absent)
		}
	case *meta.ListSorted, *meta.FindInode, *meta.GetFileID: // no client caches them
	case *meta.ListDir:
		if o.Err == nil {
			g.grantListing(op, o)
		}
	case *meta.ListTree:
		if res, ok := o.Result.(*meta.TreeResult); ok {
			g.grantTree(op, res)
		}
	default:
		switch ino, _ := readSubject(op); {
		case ino == 0:
		case op.Kind() != meta.KindReadMap && se.drive.contention.isContended(ino): // cached pages need a lease
			g.grantAccess(op, inodeAttr(o))
		case (g.inodeIsCurrent(ino) || g.joinsReaders(op, ino)) && !se.isUnleasedOrphan(inodeAttr(o)):
			g.grant(ino, meta.LeaseRead)
		default:
			g.countRefusal()
		}
	}
	return g.grants
}

// grantsOfMutation grants the leases for the reply to a mutation that has just succeeded:
// on the directories of its names, and on the inode whose attributes it returns. Its own
// latches have been released, so any latch belongs to a later change.
func grantsOfMutation(se *session, op meta.Op, o *meta.Outcome) []meta.Grant {
	if !se.mayGetLeases() {
		return nil
	}
	g := grantBuilder{se: se, asOf: se.drive.tokens.last + 1}
	names := meta.Describe(op).Names
	for i, n := range names {
		if (i == 0 || n.Dir != names[i-1].Dir) && g.nameIsCurrent(n.Dir, n.Name) {
			g.grantUncontended(n.Dir, se.bestLease(n.Dir))
		}
	}
	var attr *meta.Attr
	switch res := o.Result.(type) {
	case *meta.EntryResult: // even a new file without a name, which its creator pins
		attr = &res.Attr
	case *meta.AttrResult:
		// A file that keeps other names may be outside the session's subtree now.
		lost := removesOneName(op) && (res.Attr.Nlink == 0 || se.confined())
		if !lost && !se.isUnleasedOrphan(&res.Attr) {
			attr = &res.Attr
		}
	}
	if attr != nil && g.inodeIsCurrent(attr.Ino) {
		kind := se.bestLease(attr.Ino)
		if move, ok := op.(*meta.Rename); ok && se.drive.contention.isContended(move.NewParent) {
			kind = meta.LeaseRead // it has been put there for others to read
		}
		g.grantUncontended(attr.Ino, kind)
	}
	return g.grants
}

// removesOneName reports whether an operation returns the inode whose name it removes.
func removesOneName(op meta.Op) bool {
	return op.Kind() == meta.KindUnlink || op.Kind() == meta.KindRmdir
}

// appendInvalidations adds the changed inodes on which the session has a lease, and which
// the reply does not grant. The client may not know that they changed, because it referred
// to them only by name. Their kind is LeaseNone, which here means that the client must drop
// its cached data but keeps the lease.
func appendInvalidations(grants []meta.Grant, se *session, changed []meta.Ino) []meta.Grant {
	for _, ino := range changed {
		if se.possibleLease(ino) != nil && !slices.ContainsFunc(grants, func(g meta.Grant) bool { return g.Ino == ino }) {
			grants = append(grants, meta.Grant{Ino: ino, Kind: meta.LeaseNone})
		}
	}
	return grants
}

// invalidationsOfRecordedReply is appendInvalidations for a repeated mutation, whose TouchSet
// is no longer known. A rename may have replaced any inode. Under the blanket lease, the list includes meta.EveryInode.
func invalidationsOfRecordedReply(se *session, op meta.Op, o *meta.Outcome) (grants []meta.Grant) {
	if res, ok := o.Result.(*meta.AttrResult); ok && removesOneName(op) {
		return appendInvalidations(nil, se, []meta.Ino{res.Attr.Ino})
	}
	if meta.Describe(op).Access == meta.RemovesNames {
		for _, ino := range slices.Sorted(maps.Keys(se.leases.inodes)) {
			grants = append(grants, meta.Grant{Ino: ino, Kind: meta.LeaseNone})
		}
	}
	return grants
}

// grantBuilder grants the leases of one reply and collects them.
type grantBuilder struct {
	se     *session
	asOf   Token // the reply reflects the state at some time after this token was issued
	grants []meta.Grant
}

// nameIsCurrent reports whether a name has not changed since it was read, and is not about to.
func (g *grantBuilder) nameIsCurrent(dir meta.Ino, name string) bool {
	d := g.se.drive
	latched := d.latches.isLatched(latchKey{dir, name}) || d.latches.isLatchedItself(dir)
	return !latched && !d.changes.nameChangedSince(dir, name, g.asOf) || d.breaks.staleGrant
}

// inodeIsCurrent is nameIsCurrent for an inode, including all entries of a directory.
func (g *grantBuilder) inodeIsCurrent(ino meta.Ino) bool {
	d := g.se.drive
	return !d.latches.isLatched(latchKey{ino: ino}) && !g.se.mayHaveChanged(ino, g.asOf) || d.breaks.staleGrant
}

// joinsReaders reports whether a read of content gets a lease although a writer is recalling
// the others. It cannot finish without one, and would wait for a whole time slice (rule S9).
// The same holds during its own session's long append.
func (g *grantBuilder) joinsReaders(op meta.Op, ino meta.Ino) bool {
	admitted := g.se.drive.latches.admitsReaders(ino) || g.se.isAppendingTo(ino)
	return op.Kind() == meta.KindReadMap && admitted && !g.se.mayHaveChanged(ino, g.asOf)
}

// mayHaveChanged reports whether the attributes that a read of the session returned for an
// inode may be stale.
func (se *session) mayHaveChanged(ino meta.Ino, read Token) bool {
	return se.drive.changes.changedSince(latchKey{ino: ino}, read) ||
		se.log.lastRemoval >= read && se.mayBeWriting(ino)
}

func (g *grantBuilder) countRefusal() { g.se.drive.stats.Grants[meta.LeaseNone]++ }

// grant gives the session a lease of the given kind, or a weaker one if other holders
// require that, or none. It repeats a stronger lease that the session already has.
func (g *grantBuilder) grant(ino meta.Ino, kind meta.LeaseKind) {
	se, d := g.se, g.se.drive
	if se.recalls.isRevoking(ino) {
		g.countRefusal() // the grant could cross the Ack (rule M1)
		return
	}
	if !d.reclaims.allowsGrant(se, ino, meta.LeaseRead) {
		g.countRefusal() // a missing session may hold the write lease (rule S5)
		return
	}
	if l := se.lease(ino); l != nil {
		if l.draining || l.logKind < l.kind {
			g.countRefusal() // the lease is being given up
			return
		}
		kind = max(kind, l.kind)
	}
	switch others := d.leases.kindOfOthers(ino, se); {
	case others == meta.LeaseWrite:
		g.countRefusal()
		return
	case others == meta.LeaseRead && !d.breaks.grantDespiteOther:
		kind = meta.LeaseRead
	}
	if kind > meta.LeaseRead || se.impliedLease(ino) == nil {
		d.leases.raise(se, ino, kind)
	}
	d.stats.Grants[kind]++
	g.grants = append(g.grants, meta.Grant{Ino: ino, Kind: kind})
}

// grantUncontended is grant, unless the next change would have to recall the lease (rule S4).
func (g *grantBuilder) grantUncontended(ino meta.Ino, kind meta.LeaseKind) {
	g.grantIf(true, ino, kind)
}

func (g *grantBuilder) grantIf(current bool, ino meta.Ino, kind meta.LeaseKind) {
	if !current || g.se.drive.contention.isContended(ino) {
		g.countRefusal()
		return
	}
	g.grant(ino, kind)
}

// grantAccess grants an access lease with the attributes of a contended directory. A session
// that still has an ordinary lease on it gets one when the next change has recalled that.
// For a contended file, the reply only says that it is contended.
func (g *grantBuilder) grantAccess(op meta.Op, attr *meta.Attr) {
	se, d := g.se, g.se.drive
	if op.Kind() == meta.KindGetAttr && attr != nil && attr.IsRegular() && se.stream != nil && se.stream.contendedFiles {
		g.grants = append(g.grants, meta.Grant{Ino: attr.Ino, Kind: meta.LeaseNone})
	}
	if op.Kind() != meta.KindGetAttr || attr == nil || !attr.IsDir() || attr.Nlink == 0 || !se.takesAccessLeases() {
		g.countRefusal()
		return
	}
	changing := d.latches.isLatchedItself(attr.Ino) || d.changes.changedItselfSince(attr.Ino, g.asOf)
	if l := se.possibleLease(attr.Ino); l != nil && !l.accessOnly || changing && !d.breaks.staleAccess {
		g.countRefusal()
		return
	}
	g.grantAccessOnly(attr.Ino)
}

func (g *grantBuilder) grantAccessOnly(dir meta.Ino) (granted bool) {
	g.grant(dir, meta.LeaseRead)
	if len(g.grants) > 0 {
		g.se.lease(dir).accessOnly = true
		g.grants = append(g.grants, meta.Grant{Ino: dir, Kind: meta.LeaseNone})
	}
	return len(g.grants) > 0
}

// grantAbsence extends an access lease to the absent names of a reply, from which it removes those that are changing.
func (g *grantBuilder) grantAbsence(dir meta.Ino, absent *meta.NamesResult) {
	if l := g.se.lease(dir); l == nil || !l.accessOnly || !g.grantAccessOnly(dir) {
		return
	}
	absent.Names = slices.DeleteFunc(absent.Names, func(name string) bool {
		return !g.nameIsCurrent(dir, name) && !g.se.drive.breaks.staleAbsence
	})
	g.se.drive.leases.setAbsent(g.se, dir, absent.Names)
}

// grantListedEntries is grantEntries, unless the directory is contended. Its entries are
// then likely to be replaced before the client uses them.
func (g *grantBuilder) grantListedEntries(dir meta.Ino, o *meta.Outcome, dirLease meta.LeaseKind) {
	if !g.se.drive.contention.isContended(dir) {
		g.grantEntries(o, dirLease)
	}
}

// grantEntries grants the entries of a lookup or listing. With a write lease on the
// directory, the session also gets write leases on the entries that no other session holds.
// The holder of the blanket lease upgrades them itself, and needs one in advance only for a
// directory whose names its kernel would not cache otherwise.
func (g *grantBuilder) grantEntries(o *meta.Outcome, dirLease meta.LeaseKind) {
	forEachEntry(o, func(a *meta.Attr) {
		switch {
		case !g.inodeIsCurrent(a.Ino):
			g.countRefusal()
		case dirLease == meta.LeaseWrite && (!g.se.hasBlanket() || a.IsDir() && !g.se.sharesDirectories()):
			g.grantUncontended(a.Ino, g.se.bestLease(a.Ino))
		default:
			g.grantUncontended(a.Ino, meta.LeaseRead)
		}
	})
}

// grantListing grants a ListDir. A speculative one gets write leases only on request, so
// that prefetching does not lock other readers out.
func (g *grantBuilder) grantListing(op *meta.ListDir, o *meta.Outcome) {
	kind := meta.LeaseRead
	if op.Write {
		kind = g.se.bestLease(op.Dir)
	}
	g.grantIf(g.inodeIsCurrent(op.Dir), op.Dir, kind)
	if !op.Speculative {
		kind = g.se.leaseKind(op.Dir)
	} else if len(g.grants) == 0 {
		return // the client cannot use the entries without caching their names
	}
	g.grantListedEntries(op.Dir, o, kind)
}
