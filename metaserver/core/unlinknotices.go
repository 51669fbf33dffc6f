package core

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// A kernel caches an inode until it needs the memory, or learns that the name is gone. Until
// then its pin keeps an orphan's space in use, and counting against the quota. Sessions with
// a lease on the directory learn of the unlink through the recall, and the session that
// unlinked the file knows anyway. Any session that still pins the orphan a moment later is
// sent its last name in a Nameless frame.

// maxUnlinkNotices bounds the orphans that one step handles, and so the names in one frame.
const maxUnlinkNotices = 1024

// lastName is the last name that an orphan had.
type lastName struct {
	dir      meta.Ino // 0 if it is unknown
	name     string
	subtrees []meta.Ino // the roots of the subtrees that contained it

	// awaitedUntil is how long operations over the quota wait for the orphan's space, or 0 if
	// none has waited yet.
	awaitedUntil Time
}

func lastNameOf(o *Orphan) lastName { return lastName{dir: o.Dir, name: o.Name, subtrees: o.Above} }

// visibleTo reports whether the name is known and was in the session's subtree.
func (n *lastName) visibleTo(se *session) bool {
	return n.dir != 0 && n.name != "" && (!se.confined() || slices.Contains(n.subtrees, se.Subtree()))
}

// unlinkNotice is due to the sessions that pin an orphan at the given time.
type unlinkNotice struct {
	inodeKey
	due Time
}

func (t *orphanTracker) scheduleNotice(key inodeKey) {
	t.notices = append(t.notices, unlinkNotice{key, t.now + t.tickInterval()})
}

// sendUnlinkNotices sends the notices that are due. It needs no timer, because a leader steps
// at least once in each tickInterval. A disconnected session gets its notices after it has
// reclaimed its pins.
func (t *orphanTracker) sendUnlinkNotices() {
	n := 0
	frames := map[meta.SessionID]*meta.Nameless{}
	for ; n < min(len(t.notices), maxUnlinkNotices) && t.notices[n].due <= t.now; n++ {
		key := t.notices[n].inodeKey
		last := t.lastNames[key]
		for _, id := range t.pins[key] {
			if se := t.sessions.byID[id]; se == nil || se.stream == nil || !last.visibleTo(se) {
				continue
			}
			if frames[id] == nil {
				frames[id] = &meta.Nameless{}
			}
			frames[id].Inos = append(frames[id].Inos, meta.LastName{Ino: key.ino, Dir: last.dir, Name: last.name})
		}
	}
	if n == 0 {
		return
	}
	t.notices = t.notices[n:]
	if len(t.notices) == 0 {
		t.notices = nil
	}
	for _, se := range t.sessions.all {
		if f := frames[se.ID]; f != nil {
			t.send(se.stream, f)
		}
	}
}

// pinnedOn returns the resolved orphans of a drive that are still pinned, ascending.
func (t *orphanTracker) pinnedOn(drive meta.DriveID) (keys []inodeKey) {
	for key := range t.pins {
		if key.drive == drive {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, func(a, b inodeKey) int { return cmp.Compare(a.ino, b.ino) })
	return keys
}

// notifyNow sends the notices of orphans without delay, once for each. It reports whether any
// was sent so recently that its pins may still be released.
func (t *orphanTracker) notifyNow(keys []inodeKey) (worthWaiting bool) {
	var urgent []unlinkNotice
	for _, key := range keys {
		last := t.lastNames[key]
		if last.awaitedUntil == 0 {
			last.awaitedUntil = t.now + t.responseGrace()
			t.lastNames[key] = last
			urgent = append(urgent, unlinkNotice{key, t.now})
		}
		worthWaiting = worthWaiting || t.now < last.awaitedUntil
	}
	t.notices = slices.Insert(t.notices, 0, urgent...)
	return worthWaiting
}
