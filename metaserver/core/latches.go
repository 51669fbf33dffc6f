package core

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// A mutation latches everything that it touches, from before its recalls until it has been
// applied. No lease is granted on a latched key, so a recalled lease cannot be taken again
// before the change is visible. Latches do not block reads: a read is answered without a
// lease instead (rule S2).

// latchKey is a name in a directory, or an inode if name is empty.
type latchKey struct {
	ino  meta.Ino
	name string
}

func (a latchKey) compare(b latchKey) int {
	return cmp.Or(cmp.Compare(a.ino, b.ino), cmp.Compare(a.name, b.name))
}

// latchMode says which other operations may hold a latch at the same time. Stronger modes
// have higher values.
type latchMode uint8

const (
	latchShared    latchMode = iota // any with this mode; for a directory whose entries change, and a file that is written
	latchSession                    // those of the same session; for an inode that changes
	latchExclusive                  // none; for a name, and for the inodes of an Acquire
)

// latchSpec is a latch that an operation needs.
type latchSpec struct {
	latchKey
	mode latchMode
}

// latchesFor returns the latches that protect a TouchSet, in locking order.
func latchesFor(op meta.Op, set *TouchSet) []latchSpec {
	inodeMode := latchSession
	if _, writes := op.(*meta.Write); writes {
		inodeMode = latchShared
	}
	specs := make([]latchSpec, 0, len(set.Names)+len(set.Dirs)+len(set.Inos))
	for _, n := range set.Names {
		specs = append(specs, latchSpec{latchKey{n.Dir, n.Name}, latchExclusive})
	}
	for _, ino := range set.Dirs {
		specs = append(specs, latchSpec{latchKey{ino: ino}, latchShared})
	}
	for _, ino := range set.Inos {
		specs = append(specs, latchSpec{latchKey{ino: ino}, inodeMode})
	}
	return sortLatches(specs)
}

// sortLatches puts latches into the one order in which all operations take them, which
// prevents deadlocks. It keeps only the strongest mode of each key.
func sortLatches(specs []latchSpec) []latchSpec {
	slices.SortFunc(specs, func(a, b latchSpec) int {
		return cmp.Or(a.compare(b.latchKey), cmp.Compare(b.mode, a.mode))
	})
	return slices.CompactFunc(specs, func(a, b latchSpec) bool { return a.latchKey == b.latchKey })
}

// latchSet is the latches of one operation.
type latchSet struct {
	owner      *session
	specs      []latchSpec // in locking order
	held       int         // specs[:held] are held
	onAcquired func()      // runs when all are held
}

func (s *latchSet) holds(key latchKey) bool {
	return slices.ContainsFunc(s.specs[:s.held], func(x latchSpec) bool { return x.latchKey == key })
}

// covers reports whether the whole set is held, and includes each of the sorted latches in
// want with at least its mode.
func (s *latchSet) covers(want []latchSpec) bool {
	if s.held == 0 || s.held != len(s.specs) {
		return false
	}
	held := s.specs
	for _, w := range want {
		for len(held) > 0 && held[0].compare(w.latchKey) < 0 {
			held = held[1:]
		}
		if len(held) == 0 || held[0].latchKey != w.latchKey || held[0].mode < w.mode {
			return false
		}
	}
	return true
}

// latch is the state of one key that is in use.
type latch struct {
	count   [3]int      // operations that hold it, by mode
	session *session    // the session of all of them, or nil if there have been several
	queue   []*latchSet // first come, first served

	admitsReaders bool        // see admitReaders
	appender      *longAppend // one of its holders, or nil
}

func (l *latch) isHeld() bool { return l.count != [3]int{} }

// admits reports whether another operation may hold the latch.
func (l *latch) admits(se *session, mode latchMode) bool {
	switch {
	case !l.isHeld():
		return true
	case mode == latchExclusive || l.count[latchExclusive] > 0:
		return false
	case l.session == se:
		return true
	}
	return mode == latchShared && l.count[latchSession] == 0
}

// grantTo gives the latch to a set, for which it must be the next one.
func (l *latch) grantTo(s *latchSet) {
	if !l.isHeld() {
		l.session = s.owner
	} else if l.session != s.owner {
		l.session = nil
	}
	l.count[s.specs[s.held].mode]++
	s.held++
}

// latchTable holds the latches of one drive.
type latchTable struct {
	*env
	changes *changeLog
	byKey   map[latchKey]*latch
}

// acquire takes the remaining latches of a set in order, waiting where necessary, and then
// calls its onAcquired.
func (t *latchTable) acquire(s *latchSet) {
	for s.held < len(s.specs) {
		spec := s.specs[s.held]
		l := t.byKey[spec.latchKey]
		if l == nil {
			l = &latch{}
			t.byKey[spec.latchKey] = l
		}
		if len(l.queue) > 0 || !l.admits(s.owner, spec.mode) {
			l.queue = append(l.queue, s)
			t.stats.GateWaits++
			return
		}
		l.grantTo(s)
	}
	s.onAcquired()
}

// release frees the latches that a set holds. If the operation may have changed their keys,
// it records that for the reads in flight.
func (t *latchTable) release(s *latchSet, changed bool) {
	held := s.specs[:s.held]
	s.held = 0
	for _, spec := range held {
		if changed && spec.mode == latchShared {
			t.changes.recordEntries(spec.ino)
		} else if changed {
			t.changes.record(spec.latchKey)
		}
		l := t.byKey[spec.latchKey]
		l.count[spec.mode]--
		l.admitsReaders = false
		t.wakeQueue(spec.latchKey, l)
	}
}

// cancel ends the wait of a set and frees the latches that it already holds.
func (t *latchTable) cancel(s *latchSet) {
	if s.held < len(s.specs) {
		key := s.specs[s.held].latchKey
		if l := t.byKey[key]; l != nil && slices.Contains(l.queue, s) {
			l.queue = slices.DeleteFunc(l.queue, func(x *latchSet) bool { return x == s })
			t.wakeQueue(key, l)
		}
	}
	t.release(s, false)
	s.specs, s.onAcquired = nil, func() {} // wakeQueue may have scheduled it already
}

// wakeQueue grants a latch to the waiters at the head of its queue that it admits, and
// deletes it if it is unused.
func (t *latchTable) wakeQueue(key latchKey, l *latch) {
	for len(l.queue) > 0 {
		s := l.queue[0]
		if !l.admits(s.owner, s.specs[s.held].mode) {
			return
		}
		l.queue = l.queue[1:]
		l.grantTo(s)
		t.ready.push(func() { t.acquire(s) })
	}
	if !l.isHeld() {
		delete(t.byKey, key)
	}
}

// isLatched reports whether a key is latched in any mode.
func (t *latchTable) isLatched(key latchKey) bool {
	l := t.byKey[key]
	return l != nil && l.isHeld()
}

// isLatchedItself reports whether an inode is latched for more than a change of entries.
func (t *latchTable) isLatchedItself(ino meta.Ino) bool {
	l := t.byKey[latchKey{ino: ino}]
	return l != nil && l.count[latchSession]+l.count[latchExclusive] > 0
}

// allowsWriteLease reports whether the latch of an inode, if any, is held only by mutations
// of the given session.
func (t *latchTable) allowsWriteLease(ino meta.Ino, se *session) bool {
	l := t.byKey[latchKey{ino: ino}]
	return l == nil || l.session == se && l.count[latchExclusive] == 0
}

// admitReaders says whether reads of content get leases on the inodes that an Acquire has
// latched. The Acquire changes nothing, and checks the holders again before its grant.
func (t *latchTable) admitReaders(s *latchSet, admit bool) {
	for _, spec := range s.specs[:s.held] {
		t.byKey[spec.latchKey].admitsReaders = admit
	}
}

func (t *latchTable) admitsReaders(ino meta.Ino) bool {
	l := t.byKey[latchKey{ino: ino}]
	return l != nil && l.admitsReaders
}

// waiters returns the operations that wait for the latch of an inode.
func (t *latchTable) waiters(ino meta.Ino) []*latchSet {
	if l := t.byKey[latchKey{ino: ino}]; l != nil {
		return l.queue
	}
	return nil
}
