package locks

import (
	"iter"
	"slices"

	"agentdrive/metaserver/meta"
)

// Entry is a granted lock or a blocked request.
type Entry struct {
	Session meta.SessionID
	Lock    meta.FileLock
	Waiting bool
}

// All iterates over the table by inode. An inode's waiters follow its granted locks, in order of arrival.
func (t *Table) All() iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		for _, ino := range t.order {
			f := t.files[ino]
			for _, h := range slices.Concat(f.flock, f.posix) {
				if !yield(Entry{h.owner.Session, h.toFileLock(ino), false}) {
					return
				}
			}
			for _, w := range f.waiters {
				if !yield(Entry{w.session, w.lock, true}) {
					return
				}
			}
		}
	}
}

// SharedByOthers reports whether another session than s has a meta.SharedPagesLock on an inode.
func (t *Table) SharedByOthers(ino meta.Ino, s meta.SessionID) bool {
	f := t.files[ino]
	return f != nil && slices.ContainsFunc(*f.list(false), func(h heldLock) bool {
		return h.owner.Session != s && h.toFileLock(ino).SharesPages()
	})
}

// WantedTurn returns the session that has an inode's meta.TurnLock while another waits for it, or 0.
func (t *Table) WantedTurn(ino meta.Ino) meta.SessionID {
	f := t.files[ino]
	if f == nil || !slices.ContainsFunc(f.waiters, func(w waiter) bool { return w.lock.IsTurn() }) {
		return 0
	}
	for _, h := range f.posix {
		if h.toFileLock(ino).IsTurn() {
			return h.owner.Session
		}
	}
	return 0
}
