package state

import (
	"path"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Places remembers where inodes of a group's drives were last seen, so that
// directories are not searched for them each time. It may forget, and may be
// wrong: what it says is checked.
type Places interface {
	Get(drive meta.DriveID, ino meta.Ino) (dir meta.Ino, name string)
	Put(drive meta.DriveID, ino, dir meta.Ino, name string)
}

// Bounds of one answer. The event that exceeds answerSize is the last.
const (
	maxAnswer  = 4096    // events
	answerSize = 1 << 20 // bytes of paths
)

// ReadFeed answers a call from one state. stale asks for a Follow: without one
// the feed ends soon, or has ended. A call without a cursor gets one only from a
// feed that is written. errs.Range: changes behind the cursor are forgotten.
func ReadFeed(v kv.View, q *meta.FeedCall, places Places) (r *meta.FeedReply, stale bool, err error) {
	d, err := LoadDrive(v, q.Drive)
	if err != nil {
		return nil, false, err
	}
	if d.Dropped {
		return nil, false, errs.E("feed", errs.NotExist, "the drive was deleted", nil)
	}
	var f feedState
	if _, err := load(v, keyFeedState(d.ID), &f); err != nil {
		return nil, false, err
	}
	stale = !d.Feed || f.Last-f.Asked > f.Keep/2
	if q.Cursor == 0 {
		root, err := d.Space().ResolvePath(v, q.Path)
		return &meta.FeedReply{Root: root.Ino, Cursor: f.Last}, stale, err
	}
	if !d.Feed || f.lost(q.Cursor) {
		return nil, stale, errs.E("feed", errs.Range, "changes were forgotten before they were read", nil).
			WithHint("look at the files, and follow anew without a cursor")
	}
	if _, merging, err := MergeInto(v, d.ID); merging || err != nil { // half a patch has no valid paths
		return &meta.FeedReply{Root: q.Root, Cursor: q.Cursor}, stale, err
	}
	t := teller{v: v, drive: d.ID, space: d.Space(), root: q.Root, deep: q.Recursive, places: places, was: map[meta.Ino]place{}}
	r = &meta.FeedReply{Root: q.Root, Cursor: min(f.Last, q.Cursor+maxAnswer)}
	if err := t.read(q.Cursor); err != nil {
		return nil, stale, err
	}
	t.answer(r)
	return r, stale, nil
}

// teller turns events into paths. It goes through them from the newest to the
// oldest, and so knows where each inode was at the time of each event: where the
// next event found it or, if there is none, where it is.
type teller struct {
	v      kv.View
	drive  meta.DriveID
	space  tree.Space
	root   meta.Ino
	deep   bool
	places Places
	was    map[meta.Ino]place
	now    uint64 // number of the event that is told
	out    []told // newest first
}

// told is a change with the number of its event.
type told struct {
	meta.Change
	event uint64
}

// read tells the first maxAnswer events behind the cursor.
func (t *teller) read(cursor uint64) error {
	var events []feedEvent
	lo := keyFeed(t.drive, cursor+1)
	err := scanRange(t.v, lo, kv.PrefixEnd(key64(spaceFeed, uint64(t.drive))), func(e *feedEvent) bool {
		events = append(events, *e)
		return true
	})
	for i := range events {
		t.learn(&events[i])
	}
	for i := len(events) - 1; i >= 0 && err == nil; i-- {
		t.now = cursor + 1 + uint64(i)
		if i < maxAnswer {
			err = t.tell(&events[i])
		}
		t.undo(&events[i])
	}
	return err
}

// answer puts what was told into r, oldest first, as far as it fits. What is the
// same as the last is told once, as inotify does it.
func (t *teller) answer(r *meta.FeedReply) {
	size := 0
	for _, c := range slices.Backward(t.out) {
		if size > answerSize && c.event > r.Cursor {
			return
		}
		if size += len(c.Path); size > answerSize {
			r.Cursor = c.event
		}
		if n := len(r.Changes); n == 0 || r.Changes[n-1] != c.Change {
			r.Changes = append(r.Changes, c.Change)
		}
	}
}

// learn remembers where e put an inode, also for when another has replaced it.
func (t *teller) learn(e *feedEvent) {
	switch e.Kind {
	case feedCreated:
		t.places.Put(t.drive, e.Ino, e.At.Dir, e.At.Name)
	case feedRenamed, feedSwapped:
		t.places.Put(t.drive, e.Ino, e.To.Dir, e.To.Name)
	}
}

// undo goes back to the time before e.
func (t *teller) undo(e *feedEvent) {
	switch e.Kind {
	case feedRemoved, feedRenamed, feedSwapped:
		t.was[e.Ino] = e.At
	}
}

// tell appends the changes of e, the last one first.
func (t *teller) tell(e *feedEvent) error {
	type change struct {
		op meta.ChangeOp
		at place
	}
	var list []change
	switch e.Kind {
	case feedCreated:
		list = []change{{meta.Created, e.At}}
	case feedRemoved:
		list = []change{{meta.Removed, e.At}}
	case feedRenamed:
		list = []change{{meta.Created, e.To}, {meta.Renamed, e.At}}
	case feedSwapped:
		list = []change{{meta.Created, e.At}, {meta.Renamed, e.To}, {meta.Created, e.To}, {meta.Renamed, e.At}}
	case feedWritten, feedAttrsSet:
		op := meta.Written
		if e.Kind == feedAttrsSet {
			op = meta.AttrsSet
		}
		if e.Ino == t.root {
			t.out = append(t.out, told{meta.Change{Op: op, Author: e.Author}, t.now})
			return nil
		}
		at, err := t.find(e.Ino)
		if err != nil || at.Dir == 0 {
			return err
		}
		list = []change{{op, at}}
	}
	for _, c := range list {
		p, in, err := t.path(c.at, e.Ino)
		if err != nil {
			return err
		}
		if in {
			t.out = append(t.out, told{meta.Change{Op: c.op, Path: p, Author: e.Author}, t.now})
		}
	}
	return nil
}

// maxNesting ends a way up that does not end by itself, because places were
// remembered wrongly.
const maxNesting = 4096

// path gives the path of a name below the root, if the reader wants to hear of
// it. ino is what has the name.
func (t *teller) path(at place, ino meta.Ino) (string, bool, error) {
	if ino == t.root {
		return "", true, nil
	}
	if !t.deep {
		return at.Name, at.Dir == t.root, nil
	}
	names := []string{at.Name}
	for dir := at.Dir; dir != t.root; {
		if dir == 0 || dir == meta.RootIno || len(names) > maxNesting {
			return "", false, nil
		}
		up, err := t.find(dir)
		if err != nil {
			return "", false, err
		}
		names, dir = append(names, up.Name), up.Dir
	}
	slices.Reverse(names)
	return path.Join(names...), true, nil
}

// find tells where an inode was; Dir 0: nowhere.
func (t *teller) find(ino meta.Ino) (place, error) {
	if at, ok := t.was[ino]; ok {
		return at, nil
	}
	return t.findNow(ino)
}

// findNow is find for the time of the state.
func (t *teller) findNow(ino meta.Ino) (place, error) {
	var last place
	if last.Dir, last.Name = t.places.Get(t.drive, ino); last.Dir != 0 {
		now, ok, err := t.space.NameOf(t.v, last.Dir, last.Name)
		if err != nil || ok && now == ino {
			return last, err
		}
	}
	dir, err := t.space.ParentOf(t.v, ino)
	if err != nil || dir == 0 {
		return last, err // a file that another replaced: where it was seen last
	}
	var at place
	err = t.space.Names(t.v, dir, func(name string, child meta.Ino) bool {
		t.places.Put(t.drive, child, dir, name)
		if child == ino {
			at = place{dir, name}
		}
		return at.Dir == 0
	})
	return at, err
}
