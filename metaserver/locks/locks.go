// Package locks implements advisory file locks. fcntl(2) locks cover byte ranges and
// belong to a process. flock(2) locks cover whole files and belong to an open file. As on
// Linux, the two kinds never conflict with each other.
//
// A Table is a deterministic data structure without goroutines, clocks or I/O. The leader
// of a metadata group keeps one for each drive. A client keeps its own for the files whose
// locks the leader has delegated to it.
//
// This package is not a supported API.
package locks

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// Owner identifies who holds or wants a lock: a lock owner in one session's kernel.
type Owner struct {
	Session meta.SessionID
	Flock   bool
	ID      uint64
}

func ownerOf(s meta.SessionID, l *meta.FileLock) Owner { return Owner{s, l.Flock, l.Owner} }

// Ticket identifies a blocked request. A table never reuses one.
type Ticket uint64

// Verdict is the outcome of a Set.
type Verdict uint8

// The verdicts.
const (
	Granted  Verdict = iota // the lock is set, or the range is unlocked
	Conflict                // another owner's lock conflicts; see Blocker
	Queued                  // the request waits; see Ticket
	Deadlock                // waiting would close a cycle of waiters
)

// Result is the result of a Set.
type Result struct {
	Verdict Verdict
	Blocker meta.FileLock // Conflict: a conflicting lock
	Ticket  Ticket        // Queued
	Woken   []Ticket      // blocked requests that were granted as a result, in order
}

// heldLock is a granted lock.
type heldLock struct {
	owner      Owner
	kind       meta.LockKind
	start, end uint64
	pid        uint32
}

// waiter is a blocked request.
type waiter struct {
	ticket  Ticket
	session meta.SessionID
	lock    meta.FileLock
}

// fileLocks are the locks of one inode. Granted locks are sorted by start, and waiters are
// in order of arrival.
type fileLocks struct {
	posix, flock []heldLock
	waiters      []waiter
}

// Table holds the locks of one drive, or of one client. The zero value is not
// usable; see New. Not safe for concurrent use.
type Table struct {
	files      map[meta.Ino]*fileLocks // iterate through order, for determinism
	order      []meta.Ino              // the keys of files, ascending
	lastTicket Ticket
	waits      map[Owner]waitRef // fcntl owners that wait, for deadlock detection
	inodeOf    map[Ticket]meta.Ino
}

// waitRef locates a blocked request.
type waitRef struct {
	ino    meta.Ino
	ticket Ticket
}

// New returns an empty table.
func New() *Table {
	return &Table{files: map[meta.Ino]*fileLocks{}, waits: map[Owner]waitRef{}, inodeOf: map[Ticket]meta.Ino{}}
}

func (t *Table) getOrCreate(ino meta.Ino) *fileLocks {
	f := t.files[ino]
	if f == nil {
		f = &fileLocks{}
		t.files[ino] = f
		i, _ := slices.BinarySearch(t.order, ino)
		t.order = slices.Insert(t.order, i, ino)
	}
	return f
}

// removeIfEmpty forgets an inode that has neither locks nor waiters.
func (t *Table) removeIfEmpty(ino meta.Ino) {
	f := t.files[ino]
	if f == nil || len(f.posix)+len(f.flock)+len(f.waiters) > 0 {
		return
	}
	delete(t.files, ino)
	if i, ok := slices.BinarySearch(t.order, ino); ok {
		t.order = slices.Delete(t.order, i, i+1)
	}
}

func (f *fileLocks) list(flock bool) *[]heldLock {
	if flock {
		return &f.flock
	}
	return &f.posix
}

// findConflict returns a lock of another owner that conflicts with l, or nil.
func (f *fileLocks) findConflict(o Owner, l *meta.FileLock) *heldLock {
	return f.findConflictExcept(o, l, nil)
}

func (f *fileLocks) findConflictExcept(o Owner, l *meta.FileLock, ignore func(meta.SessionID) bool) *heldLock {
	if l.Kind == meta.Unlocked {
		return nil
	}
	list := *f.list(l.Flock)
	for i := range list {
		h := &list[i]
		if h.owner != o && h.start <= l.End && l.Start <= h.end && (h.kind == meta.LockExcl || l.Kind == meta.LockExcl) &&
			(ignore == nil || !ignore(h.owner.Session)) {
			return h
		}
	}
	return nil
}

func (h *heldLock) toFileLock(ino meta.Ino) meta.FileLock {
	return meta.FileLock{Ino: ino, Flock: h.owner.Flock, Owner: h.owner.ID, Kind: h.kind, Start: h.start, End: h.end, PID: h.pid}
}

// Get returns a lock of another owner that conflicts with l. A lock of another session has no PID,
// because that number may belong to an unrelated process on the host that asks.
func (t *Table) Get(s meta.SessionID, l meta.FileLock) (meta.FileLock, bool) {
	l = normalize(l)
	f := t.files[l.Ino]
	if f == nil {
		return meta.FileLock{}, false
	}
	if h := f.findConflict(ownerOf(s, &l), &l); h != nil {
		conflict := h.toFileLock(l.Ino)
		if h.owner.Session != s {
			conflict.PID = 0
		}
		return conflict, true
	}
	return meta.FileLock{}, false
}

// Set sets, changes or (with Kind Unlocked) removes a lock of session s. With wait, a
// conflict queues the request. Requests of the same owner are queued separately.
//
// As on Linux, flock(2) converts a lock by releasing the old one first. So a conversion
// that waits or fails leaves the owner without a lock.
func (t *Table) Set(s meta.SessionID, l meta.FileLock, wait bool) Result {
	l = normalize(l)
	o := ownerOf(s, &l)
	f := t.getOrCreate(l.Ino)
	defer t.removeIfEmpty(l.Ino)
	var res Result
	if l.Flock && l.Kind != meta.Unlocked && f.isConversion(o, l.Kind) {
		f.set(o, &meta.FileLock{Flock: true, Kind: meta.Unlocked, End: meta.LockEOF})
		res.Woken = t.grantWaiters(l.Ino, f)
	}
	h := f.findConflict(o, &l)
	switch {
	case h == nil:
		f.set(o, &l)
		res.Woken = append(res.Woken, t.grantWaiters(l.Ino, f)...)
	case !wait:
		res.Verdict, res.Blocker = Conflict, h.toFileLock(l.Ino)
	case !l.Flock && t.wouldDeadlock(o, l.Ino, &l):
		res.Verdict = Deadlock
	default:
		t.lastTicket++
		res.Verdict, res.Ticket = Queued, t.lastTicket
		f.waiters = append(f.waiters, waiter{t.lastTicket, s, l})
		t.inodeOf[t.lastTicket] = l.Ino
		if !l.Flock {
			t.waits[o] = waitRef{l.Ino, t.lastTicket}
		}
	}
	return res
}

// normalize extends a flock to the whole file.
func normalize(l meta.FileLock) meta.FileLock {
	if l.Flock {
		l.Start, l.End = 0, meta.LockEOF
	}
	return l
}

// isConversion reports whether o holds a flock of another kind than k.
func (f *fileLocks) isConversion(o Owner, k meta.LockKind) bool {
	for i := range f.flock {
		if f.flock[i].owner == o {
			return f.flock[i].kind != k
		}
	}
	return false
}

// set applies l to the locks of o. It cuts o's locks that overlap the range, and merges
// adjacent ones of the same kind.
func (f *fileLocks) set(o Owner, l *meta.FileLock) {
	p := f.list(l.Flock)
	n := heldLock{owner: o, kind: l.Kind, start: l.Start, end: l.End, pid: l.PID}
	out := make([]heldLock, 0, len(*p)+2)
	for _, h := range *p {
		if h.owner != o {
			out = append(out, h)
			continue
		}
		adjoins := (h.start <= n.end || h.start == n.end+1) && (n.start <= h.end || n.start == h.end+1)
		switch {
		case !adjoins:
			out = append(out, h)
		case h.kind == n.kind: // merge adjacent and overlapping locks
			n.start, n.end = min(n.start, h.start), max(n.end, h.end)
		default:
			if h.start < n.start {
				left := h
				left.end = min(h.end, n.start-1)
				out = append(out, left)
			}
			if h.end > n.end {
				right := h
				right.start = max(h.start, n.end+1)
				out = append(out, right)
			}
		}
	}
	if n.kind != meta.Unlocked {
		out = append(out, n)
	}
	slices.SortFunc(out, func(a, b heldLock) int {
		return cmp.Or(
			cmp.Compare(a.start, b.start),
			cmp.Compare(a.owner.Session, b.owner.Session),
			cmp.Compare(a.owner.ID, b.owner.ID),
		)
	})
	*p = out
}

// grantWaiters grants the requests on an inode that no longer conflict, in order of
// arrival. A request that still conflicts does not block later ones.
func (t *Table) grantWaiters(ino meta.Ino, f *fileLocks) []Ticket {
	var woken []Ticket
	for again := true; again; {
		again = false
		for i := range f.waiters {
			w := f.waiters[i]
			o := ownerOf(w.session, &w.lock)
			if f.findConflict(o, &w.lock) != nil {
				continue
			}
			f.waiters = slices.Delete(f.waiters, i, i+1)
			t.unindexWaiter(w)
			f.set(o, &w.lock)
			woken = append(woken, w.ticket)
			again = true // a downgrade may unblock earlier waiters
			break
		}
	}
	return woken
}

func (t *Table) unindexWaiter(w waiter) {
	delete(t.inodeOf, w.ticket)
	o := ownerOf(w.session, &w.lock)
	if t.waits[o].ticket == w.ticket {
		delete(t.waits, o)
	}
}

// wouldDeadlock reports whether o, by waiting for l, would close a cycle of owners that
// wait for each other's locks. A process can wait in several threads, and only its latest
// wait is considered. So a deadlock may be missed, but none is reported wrongly.
func (t *Table) wouldDeadlock(o Owner, ino meta.Ino, l *meta.FileLock) bool {
	seen := map[Owner]bool{}
	var blocked func(who Owner, ino meta.Ino, l *meta.FileLock) bool
	blocked = func(who Owner, ino meta.Ino, l *meta.FileLock) bool {
		f := t.files[ino]
		if f == nil {
			return false
		}
		for i := range f.posix {
			h := &f.posix[i]
			if h.owner == who || h.start > l.End || l.Start > h.end || (h.kind != meta.LockExcl && l.Kind != meta.LockExcl) {
				continue
			}
			if h.owner == o {
				return true
			}
			if seen[h.owner] {
				continue
			}
			seen[h.owner] = true
			w, waiting := t.waits[h.owner]
			if !waiting {
				continue
			}
			if x := t.findWaiter(w); x != nil && blocked(h.owner, w.ino, &x.lock) {
				return true
			}
		}
		return false
	}
	return blocked(o, ino, l)
}

func (t *Table) findWaiter(w waitRef) *waiter {
	f := t.files[w.ino]
	if f == nil {
		return nil
	}
	for i := range f.waiters {
		if f.waiters[i].ticket == w.ticket {
			return &f.waiters[i]
		}
	}
	return nil
}

// Cancel withdraws a blocked request. It returns false if the request is no longer
// blocked, because it was granted or its session was dropped. Waiters do not block each
// other, so this grants no other request.
func (t *Table) Cancel(k Ticket) bool {
	ino, ok := t.inodeOf[k]
	if !ok {
		return false
	}
	f := t.files[ino]
	for i := range f.waiters {
		if f.waiters[i].ticket == k {
			w := f.waiters[i]
			f.waiters = slices.Delete(f.waiters, i, i+1)
			t.unindexWaiter(w)
			break
		}
	}
	t.removeIfEmpty(ino)
	return true
}

// DropSession removes all locks and blocked requests of a session. It returns the requests
// of other sessions that were granted as a result, in order.
func (t *Table) DropSession(s meta.SessionID) []Ticket {
	return t.drop(slices.Clone(t.order), func(x meta.SessionID) bool { return x == s })
}

// DropInode is DropSession for one inode only.
func (t *Table) DropInode(ino meta.Ino, s meta.SessionID) []Ticket {
	return t.drop([]meta.Ino{ino}, func(x meta.SessionID) bool { return x == s })
}

func (t *Table) drop(inos []meta.Ino, gone func(meta.SessionID) bool) []Ticket {
	var woken []Ticket
	for _, ino := range inos {
		f := t.files[ino]
		if f == nil {
			continue
		}
		f.waiters = slices.DeleteFunc(f.waiters, func(w waiter) bool {
			if gone(w.session) {
				t.unindexWaiter(w)
				return true
			}
			return false
		})
		mine := func(h heldLock) bool { return gone(h.owner.Session) }
		f.posix = slices.DeleteFunc(f.posix, mine)
		f.flock = slices.DeleteFunc(f.flock, mine)
		woken = append(woken, t.grantWaiters(ino, f)...)
		t.removeIfEmpty(ino)
	}
	return woken
}

// Owned returns the locks that a session holds, by inode and start. A client reports them
// to a new leader, or when it gives up a lease.
func (t *Table) Owned(s meta.SessionID) []meta.FileLock { return t.owned(s, t.order) }

// OwnedOn is Owned for one inode.
func (t *Table) OwnedOn(ino meta.Ino, s meta.SessionID) []meta.FileLock {
	return t.owned(s, []meta.Ino{ino})
}

func (t *Table) owned(s meta.SessionID, inos []meta.Ino) []meta.FileLock {
	var out []meta.FileLock
	for _, ino := range inos {
		f := t.files[ino]
		if f == nil {
			continue
		}
		for _, list := range [][]heldLock{f.posix, f.flock} {
			for i := range list {
				if list[i].owner.Session == s {
					out = append(out, list[i].toFileLock(ino))
				}
			}
		}
	}
	return out
}

// Declare replaces the locks of a session with those that it claims, and returns the
// requests that were granted as a result. ok is false if a claim conflicts with another
// session's lock. One of the two must then be wrong, and the caller must end the session.
func (t *Table) Declare(s meta.SessionID, claims []meta.FileLock) (woken []Ticket, ok bool) {
	return t.DeclareBeside(s, claims, nil)
}

// DeclareBeside is Declare, except that claims may overlap the locks of the sessions that
// mayOverlap selects. Both locks then exclude all others.
func (t *Table) DeclareBeside(s meta.SessionID, claims []meta.FileLock, mayOverlap func(meta.SessionID) bool) (woken []Ticket, ok bool) {
	mine := func(h heldLock) bool { return h.owner.Session == s }
	inos := slices.Clone(t.order)
	for _, ino := range inos {
		f := t.files[ino]
		f.posix = slices.DeleteFunc(f.posix, mine)
		f.flock = slices.DeleteFunc(f.flock, mine)
	}
	ok = true
	for _, l := range claims {
		ok = t.restore(s, l, mayOverlap) && ok
	}
	for _, ino := range inos {
		if f := t.files[ino]; f != nil {
			woken = append(woken, t.grantWaiters(ino, f)...)
			t.removeIfEmpty(ino)
		}
	}
	return woken, ok
}

// Restore sets a lock that a session claims to hold. If it conflicts with another owner's
// lock, Restore changes nothing and returns false.
func (t *Table) Restore(s meta.SessionID, l meta.FileLock) bool { return t.restore(s, l, nil) }

// RestoreBeside is Restore, except that the lock may overlap those of other sessions.
func (t *Table) RestoreBeside(s meta.SessionID, l meta.FileLock) bool {
	return t.restore(s, l, func(other meta.SessionID) bool { return other != s })
}

func (t *Table) restore(s meta.SessionID, l meta.FileLock, mayOverlap func(meta.SessionID) bool) bool {
	l = normalize(l)
	f := t.getOrCreate(l.Ino)
	defer t.removeIfEmpty(l.Ino)
	o := ownerOf(s, &l)
	if f.findConflictExcept(o, &l, mayOverlap) != nil {
		return false
	}
	f.set(o, &l)
	return true
}

// Foreign reports whether any session but s holds or waits for a lock on the inode. If so,
// s must not manage the inode's locks locally.
func (t *Table) Foreign(ino meta.Ino, s meta.SessionID) bool {
	f := t.files[ino]
	if f == nil {
		return false
	}
	other := func(h heldLock) bool { return h.owner.Session != s }
	return slices.ContainsFunc(f.posix, other) || slices.ContainsFunc(f.flock, other) ||
		slices.ContainsFunc(f.waiters, func(w waiter) bool { return w.session != s })
}

// Waiters counts the blocked requests on an inode.
func (t *Table) Waiters(ino meta.Ino) int {
	if f := t.files[ino]; f != nil {
		return len(f.waiters)
	}
	return 0
}

// Len counts the inodes that have locks or waiters.
func (t *Table) Len() int { return len(t.order) }
