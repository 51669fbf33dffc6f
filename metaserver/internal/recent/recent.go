// Package recent keeps the latest changes of a group's drives in memory, for the mounts that raise
// inotify events.
//
// Every replica records what it applies, whether or not anybody reads it. So a mount can ask for the
// changes since a program began to watch, although it notices that program only later, and a new leader
// continues where the old one stopped. Nothing is stored: a reader who is too late is told so.
package recent

import (
	"slices"
	"sync"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// Position is an entry of the Raft log, and its time in Unix nanoseconds.
type Position struct {
	Index uint64
	Time  int64
}

// Name is an entry of a directory.
type Name struct {
	Dir  meta.Ino
	Name string
}

// Change is a fsevents.Event before its paths are known. A change of an inode alone has no names.
type Change struct {
	Position
	Session        meta.SessionID
	Kind           fsevents.Kind
	File, Replaced fsevents.File
	At, To         Name
}

const (
	// generationSize is how many changes a log keeps at least. It keeps at most twice as many, of about 150 bytes each.
	generationSize = 1 << 15
	// maxSkipped is more than the entries in a row that Raft keeps to itself, such as a new leader's first.
	// A replica that skips more has been given a snapshot.
	maxSkipped = 32
)

// Log holds the changes. It is safe for concurrent use, and a nil Log records nothing.
type Log struct {
	mu         sync.Mutex // guards the fields; a leaf
	last       Position   // the entry that is being applied
	young, old map[meta.DriveID][]Change
	count      int // of young

	// Changes up to these positions may be missing: those of any drive, and those of single drives.
	floor Position
	lost  map[meta.DriveID]Position

	waiters map[meta.DriveID]chan struct{}
}

// New returns the log of a replica that starts at the given time.
func New(now int64) *Log {
	return &Log{
		floor: Position{Time: now}, young: map[meta.DriveID][]Change{},
		lost: map[meta.DriveID]Position{}, waiters: map[meta.DriveID]chan struct{}{},
	}
}

// Begin is called before an entry is applied. An entry can be applied again, if its transaction was discarded.
func (l *Log) Begin(entry Position) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.last.Index == 0:
		l.floor = Position{entry.Index - 1, min(entry.Time, l.floor.Time)}
	case entry.Index > l.last.Index+maxSkipped:
		l.floor = Position{entry.Index - 1, entry.Time}
	case entry.Index <= l.last.Index:
		for _, generation := range []map[meta.DriveID][]Change{l.young, l.old} {
			for drive, changes := range generation {
				generation[drive] = slices.DeleteFunc(changes, func(c Change) bool { return c.Index >= entry.Index })
			}
		}
	}
	l.last = entry
}

// Add records a change by the current entry.
func (l *Log) Add(drive meta.DriveID, c Change) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count++; l.count > generationSize {
		l.dropOldGeneration()
	}
	c.Position = l.last
	l.young[drive] = append(l.young[drive], c)
	l.wake(drive)
}

func (l *Log) dropOldGeneration() {
	for drive, changes := range l.old {
		if n := len(changes); n > 0 && changes[n-1].Index > l.lost[drive].Index {
			l.lost[drive] = changes[n-1].Position
		}
	}
	l.young, l.old, l.count = map[meta.DriveID][]Change{}, l.young, 0
	if len(l.lost) > generationSize { // most of those drives have been deleted
		l.floor = l.last
		clear(l.lost)
	}
}

// Interrupt records that the current entry changes a drive in ways that are not listed.
func (l *Log) Interrupt(drive meta.DriveID) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lost[drive] = l.last
	l.wake(drive)
}

func (l *Log) wake(drive meta.DriveID) {
	if waiter := l.waiters[drive]; waiter != nil {
		close(waiter)
		delete(l.waiters, drive)
	}
}

// Watch returns the index of the latest entry, which may not be applied yet, and a channel that is
// closed at the drive's next change.
func (l *Log) Watch(drive meta.DriveID) (latest uint64, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiters) > generationSize { // nobody waits for most of them any more
		for drive := range l.waiters {
			l.wake(drive)
		}
	}
	if l.waiters[drive] == nil {
		l.waiters[drive] = make(chan struct{})
	}
	return l.last.Index, l.waiters[drive]
}

// After returns a drive's changes after a position and up to the entry applied, oldest first. A position
// without an index stands for its time. complete is false if some of them are no longer known.
func (l *Log) After(drive meta.DriveID, after Position, applied uint64) (changes []Change, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	isLater := func(p Position) bool {
		if after.Index == 0 {
			return p.Time > after.Time
		}
		return p.Index > after.Index
	}
	floor := l.floor
	if l.last.Index == 0 {
		floor.Index = applied
	}
	if isLater(floor) || isLater(l.lost[drive]) {
		return nil, false
	}
	for _, generation := range [][]Change{l.old[drive], l.young[drive]} {
		first := len(generation)
		for first > 0 && isLater(generation[first-1].Position) {
			first--
		}
		changes = append(changes, generation[first:]...)
	}
	return slices.DeleteFunc(changes, func(c Change) bool { return c.Index > applied }), true
}
