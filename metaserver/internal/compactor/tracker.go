package compactor

import (
	"cmp"
	"math"
	"slices"
	"sync"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

const (
	// maxTracked bounds the windows in a Tracker. Past it, drives are scanned.
	maxTracked = 1 << 18
	// busyBytes written to a file in one round make all of its windows hot.
	busyBytes = 1 << 20
	// tailWindow stands for appends, whose offsets are decided when they are applied.
	tailWindow = math.MaxUint64
)

type fileID struct {
	drive meta.DriveID
	ino   meta.Ino
}

type fileWrites struct {
	bytes   uint64 // in this round
	busy    bool   // in the last round
	windows map[uint64]windowWrites
}

type windowWrites struct {
	total     uint64 // bytes
	unvisited uint64 // bytes since the last visit
	round     uint64 // of the last write
}

// visit is a window that is due to be judged.
type visit struct {
	fileID
	window  uint64
	written uint64
}

// Tracker remembers where files were written, so that compaction need not search.
// The zero value is ready. Safe for concurrent use.
type Tracker struct {
	mu       sync.Mutex // leaf
	round    uint64
	windows  int
	files    map[fileID]*fileWrites
	overflow map[meta.DriveID]bool
	tiny     map[meta.DriveID]inodeRanges // files that may be tiny and inline
	created  map[meta.DriveID]uint64      // see NoteCreated
}

// NoteCreated records a drive or fork that this server creates as the leader of a term. As long as
// that term lasts, the Tracker sees all writes to the drive, so it needs no first scan.
func (t *Tracker) NoteCreated(drive meta.DriveID, term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.created == nil {
		t.created = map[meta.DriveID]uint64{}
	}
	t.created[drive] = term
}

// takeCreated returns the terms of the drives that were created since the last call.
func (t *Tracker) takeCreated() map[meta.DriveID]uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	created := t.created
	t.created = nil
	return created
}

// Note records a write.
func (t *Tracker) Note(drive meta.DriveID, w *meta.Write) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range w.Extents {
		e := &w.Extents[i]
		end := e.Off + uint64(e.Len)
		if w.Append {
			t.addLocked(visit{fileID{drive, w.Ino}, tailWindow, uint64(e.Len)})
		} else if end > tree.TinyFile {
			t.addLocked(visit{fileID{drive, w.Ino}, (end - 1) / tree.Window, uint64(e.Len)})
		} else if e.Kind == meta.ExtentInline {
			t.addTinyLocked(drive, w.Ino)
		}
	}
}

// NoteCopy records that a file gets the extents of another, which may be inline.
func (t *Tracker) NoteCopy(drive meta.DriveID, ino meta.Ino) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addTinyLocked(drive, ino)
}

func (t *Tracker) addTinyLocked(drive meta.DriveID, ino meta.Ino) {
	if t.tiny == nil {
		t.tiny = map[meta.DriveID]inodeRanges{}
	}
	t.tiny[drive] = t.tiny[drive].with(inodeRange{first: ino, last: ino})
}

// takeTiny returns the files that may have become candidates for packing since the last call.
func (t *Tracker) takeTiny() map[meta.DriveID]inodeRanges {
	t.mu.Lock()
	defer t.mu.Unlock()
	tiny := t.tiny
	t.tiny = nil
	return tiny
}

// revisit has a whole file judged in a later round.
func (t *Tracker) revisit(id fileID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addLocked(visit{id, tailWindow, 0})
	if f := t.files[id]; f != nil {
		if w, ok := f.windows[tailWindow]; ok {
			w.total = meta.MaxSize
			f.windows[tailWindow] = w
		}
	}
}

func (t *Tracker) addLocked(v visit) {
	if t.files == nil {
		t.files, t.overflow = map[fileID]*fileWrites{}, map[meta.DriveID]bool{}
	}
	f := t.files[v.fileID]
	if f == nil {
		f = &fileWrites{windows: map[uint64]windowWrites{}}
	}
	f.bytes += v.written
	w, known := f.windows[v.window]
	if !known {
		if t.windows >= maxTracked {
			t.overflow[v.drive] = true
			return
		}
		t.windows++
		t.files[v.fileID] = f
	}
	f.windows[v.window] = windowWrites{w.total + v.written, w.unvisited + v.written, t.round}
}

// endRound returns the windows that have cooled down or were written enough to be
// judged while hot, and the drives with writes that were not recorded.
func (t *Tracker) endRound() (due []visit, overflow map[meta.DriveID]bool) {
	t.mu.Lock()
	for id, f := range t.files {
		f.busy, f.bytes = f.bytes >= busyBytes, 0
		for number, w := range f.windows {
			if !f.busy && w.round < t.round {
				due = append(due, visit{id, number, w.total})
				delete(f.windows, number)
				t.windows--
			} else if w.unvisited >= hotPolicy.InlineBytes {
				due = append(due, visit{id, number, w.unvisited})
				w.unvisited = 0
				f.windows[number] = w
			}
		}
		if len(f.windows) == 0 {
			delete(t.files, id)
		}
	}
	t.round++
	overflow, t.overflow = t.overflow, map[meta.DriveID]bool{}
	t.mu.Unlock()
	slices.SortFunc(due, func(a, b visit) int {
		return cmp.Or(cmp.Compare(a.drive, b.drive), cmp.Compare(a.ino, b.ino), cmp.Compare(a.window, b.window))
	})
	return due, overflow
}

// hot reports whether a window is likely to be written again soon.
func (t *Tracker) hot(id fileID, window uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[id]
	if f == nil {
		return false
	}
	_, written := f.windows[window]
	_, appended := f.windows[tailWindow]
	return f.busy || written || appended
}

// pending is the number of windows that wait for a visit.
func (t *Tracker) pending() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.windows
}
