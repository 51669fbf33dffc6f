//go:build linux

package kernel

import (
	"sync"
	"time"
)

// The kernel revalidates an entry without the directory's lock, and gives the
// reply's timeout to that entry even if a rename has moved it since. If another
// mount changed the names before that rename, the entry is wrong in its new
// place. So a LOOKUP that may have crossed a rename gets no entry timeout.

// crossingTime is how long after a rename such a LOOKUP can be answered: the
// kernel applies the rename, and the Backend answers, within applyTime each.
const crossingTime = 2 * applyTime

// renamedEntries records the dentries that this mount's renames have recently
// moved away.
type renamedEntries struct {
	mu      sync.Mutex // guards the fields; a leaf
	at      map[uint64]coarseTime
	pruneAt int    // size of at from which old records are removed
	target  uint64 // see holdTarget
}

// holdTarget denies a dentry a timeout until release is called. A replayed rename must look its target
// up, and a program that reads the file all the time would keep that entry valid. The rename discards
// the entry, so a late reply does no harm. Only one replay runs at a time.
func (r *renamedEntries) holdTarget(dentry uint64) (release func()) {
	set := func(target uint64) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.target = target
	}
	set(dentry)
	return func() { set(0) }
}

func (r *renamedEntries) add(dentry uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.at) >= r.pruneAt {
		recent := map[uint64]coarseTime{}
		for d, at := range r.at {
			if at.within(crossingTime) {
				recent[d] = at
			}
		}
		r.at, r.pruneAt = recent, 2*len(recent)+256
	}
	r.at[dentry] = coarseNow()
}

// mayHaveCrossed reports whether a LOOKUP that began at start, and has just been
// answered, may have crossed a rename of its dentry.
func (r *renamedEntries) mayHaveCrossed(dentry uint64, start time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return dentry == r.target || r.at[dentry].within(crossingTime) || time.Since(start) > applyTime
}
