package core

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// lease is one session's right to cache one inode (LeaseRead), or to cache and change it
// locally (LeaseWrite). A write lease excludes all other leases on the inode.
type lease struct {
	holder *session

	// kind is the lease that other sessions must respect. logKind is the lease against which
	// newly arriving log records of the holder are checked. When the holder gives a lease
	// up, logKind drops at once, and kind follows when its earlier records have been applied.
	kind, logKind meta.LeaseKind

	serial       uint64 // increases with each new lease of the holder; see leaseAges
	accessOnly   bool   // see meta.HeaderAccessLeases
	draining     bool   // the holder has been asked to release it when convenient
	managesLocks bool   // the holder of a write lease may be granting file locks locally
	grantsLocks  bool   // it said so when it reclaimed the lease; other sessions' locks are then false claims
}

// isEasyToRelease reports whether the holder can give up the lease on a directory while one of its
// own requests has locked that. Without INC_EPOCH, its kernel caches names only under a write lease.
func (l *lease) isEasyToRelease() bool {
	return l.holder.sharesDirectories() || l.kind == meta.LeaseRead && l.holder.takesAccessLeases()
}

// leasedInode is an inode with at least one lease.
type leasedInode struct {
	leases    []lease // by ascending session id
	lastFlush Time    // when a read last asked the holder of the write lease to flush
}

func (n *leasedInode) leaseOf(se *session) *lease {
	for i := range n.leases {
		if n.leases[i].holder == se {
			return &n.leases[i]
		}
	}
	return nil
}

// sessionLeases indexes the leases of one session. The drive's leaseTable maintains it.
type sessionLeases struct {
	inodes map[meta.Ino]*leasedInode
	writes int // how many are write leases
	ages   leaseAges

	noBlanketUntil Time // see blanketPauseTTLs

	downgrading int // leases that a Release lowers to read leases once the log is applied

	// The access lease on one directory may also cover the absence of some names.
	absentIn meta.Ino
	absent   []string
}

func (s *sessionLeases) coversAbsenceOf(key latchKey) bool {
	return s.absentIn == key.ino && slices.Contains(s.absent, key.name)
}

// lease returns the session's lease on an inode, or nil. The pointer is valid until the
// leases on that inode change.
func (se *session) lease(ino meta.Ino) *lease {
	if n := se.leases.inodes[ino]; n != nil {
		return n.leaseOf(se)
	}
	return nil
}

func (se *session) leaseKind(ino meta.Ino) meta.LeaseKind {
	if l := se.lease(ino); l != nil {
		return l.kind
	}
	return meta.LeaseNone
}

func (se *session) hasLease(ino meta.Ino) bool { return se.leases.inodes[ino] != nil }

// leaseTable records the leases of one drive. It holds no policy: see grantBuilder for who
// gets a lease, and recaller for how one is taken back.
type leaseTable struct {
	*env
	changes    *changeLog
	overLimit  *[]*session // sessions that exceed Config.MaxLeases are added here
	groupCount *int        // the leases of all drives

	inodes  map[meta.Ino]*leasedInode
	holders int // sessions with any lease
	writers int // sessions with a write lease

	// absent counts the sessions that have a name in sessionLeases.absent, so that the
	// creation of any other name need not search the lists of all holders.
	absent map[latchKey]int
}

// setAbsent replaces the names whose absence a session's access lease covers.
func (t *leaseTable) setAbsent(se *session, dir meta.Ino, names []string) {
	for _, name := range se.leases.absent {
		key := latchKey{se.leases.absentIn, name}
		if t.absent[key]--; t.absent[key] == 0 {
			delete(t.absent, key)
		}
	}
	se.leases.absentIn, se.leases.absent = dir, names
	for _, name := range names {
		t.absent[latchKey{dir, name}]++
	}
}

// on returns the leases on an inode, including one that the blanket lease implies.
func (t *leaseTable) on(ino meta.Ino) []lease {
	held := t.recorded(ino)
	for _, blanket := range t.recorded(meta.EveryInode) {
		if l := blanket.holder.impliedLease(ino); l != nil && !t.breaks.noImpliedLease {
			held = append(slices.Clip(held), *l)
		}
	}
	return held
}

// recorded returns the leases that the table has on an inode, by ascending session id.
func (t *leaseTable) recorded(ino meta.Ino) []lease {
	if n := t.inodes[ino]; n != nil {
		return n.leases
	}
	return nil
}

// kindOfOthers returns the strongest lease that any session but se may hold on an inode.
func (t *leaseTable) kindOfOthers(ino meta.Ino, se *session) meta.LeaseKind {
	held := t.on(ino)
	if i := slices.IndexFunc(held, func(l lease) bool { return l.holder != se }); i >= 0 {
		return held[i].possibleKind() // a write lease is the only lease on its inode
	}
	return meta.LeaseNone
}

// hasOtherHolders reports whether any session but se holds a lease on the drive.
func (t *leaseTable) hasOtherHolders(se *session) bool {
	return t.holders > 1 || t.holders == 1 && len(se.leases.inodes) == 0
}

// hasOtherWriters reports whether any session but se holds a write lease on the drive.
func (t *leaseTable) hasOtherWriters(se *session) bool {
	return t.writers > 1 || t.writers == 1 && se.leases.writes == 0
}

// raise gives a session a lease of at least the given kind, and returns it.
func (t *leaseTable) raise(se *session, ino meta.Ino, kind meta.LeaseKind) *lease {
	l := se.lease(ino)
	if l == nil {
		l = t.insert(se, ino)
	}
	if kind == meta.LeaseWrite && l.kind < kind {
		se.leases.writes++
		if se.leases.writes == 1 {
			t.writers++
		}
	}
	l.kind, l.logKind, l.accessOnly = max(l.kind, kind), max(l.logKind, kind), false
	return l
}

func (t *leaseTable) insert(se *session, ino meta.Ino) *lease {
	n := t.inodes[ino]
	if n == nil {
		n = &leasedInode{}
		t.inodes[ino] = n
	}
	i, _ := slices.BinarySearchFunc(n.leases, se.ID, func(l lease, id meta.SessionID) int {
		return cmp.Compare(l.holder.ID, id)
	})
	serial := se.recordLeaseAge(ino)
	n.leases = slices.Insert(n.leases, i, lease{holder: se, serial: serial})
	se.leases.inodes[ino] = n
	*t.groupCount++
	if len(se.leases.inodes) == 1 {
		t.holders++
	}
	t.checkLimit(se)
	return &n.leases[i]
}

// lower reduces a session's lease to at most the given kind. The session's log records that
// used the lease must have been applied.
func (t *leaseTable) lower(se *session, ino meta.Ino, kind meta.LeaseKind) {
	l := se.lease(ino)
	if l == nil || l.kind <= kind {
		return
	}
	if l.kind == meta.LeaseWrite {
		se.leases.writes--
		if se.leases.writes == 0 {
			t.writers--
		}
	}
	if l.possibleKind() == meta.LeaseWrite {
		t.changes.recordWriteLeaseEnd(ino)
	}
	l.kind, l.logKind, l.managesLocks, l.grantsLocks = kind, min(l.logKind, kind), false, false
	if kind == meta.LeaseNone {
		t.remove(se, ino)
	}
}

func (t *leaseTable) remove(se *session, ino meta.Ino) {
	n := t.inodes[ino]
	n.leases = slices.DeleteFunc(n.leases, func(l lease) bool { return l.holder == se })
	if len(n.leases) == 0 {
		delete(t.inodes, ino)
	}
	delete(se.leases.inodes, ino)
	*t.groupCount--
	if len(se.leases.inodes) == 0 {
		t.holders--
	}
}

// dropSession removes all leases of a session that has ended. All drives of the group wait meanwhile, and a session
// that has made a large tree has a lease on each file. So the table of a drive's only holder is dropped as a whole.
func (t *leaseTable) dropSession(se *session) {
	if t.hasOtherHolders(se) {
		for ino := range se.leases.inodes { // the order does not matter
			t.remove(se, ino)
		}
	} else {
		*t.groupCount -= len(se.leases.inodes)
		t.inodes, t.holders = map[meta.Ino]*leasedInode{}, 0
	}
	if se.leases.writes > 0 {
		t.writers--
	}
	t.setAbsent(se, 0, nil)
	se.leases = sessionLeases{}
}

// checkLimit queues a session for enforceLeaseLimit if it has too many leases.
func (t *leaseTable) checkLimit(se *session) {
	if len(se.leases.inodes) > t.cfg.MaxLeases && !se.leases.ages.trimming {
		se.leases.ages.trimming = true
		*t.overLimit = append(*t.overLimit, se)
	}
}
