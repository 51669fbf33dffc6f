// Package watchset remembers the inodes that programs watch, with the entries of those that are directories.
// When a mount has missed changes, as after a rollback or a burst, it compares those with the servers'
// state, and gets events for the differences.
package watchset

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// Reader makes one call to the servers.
type Reader func(fsevents.InspectCall) (*fsevents.InspectReply, error)

// Set is not safe for concurrent use.
type Set struct {
	// inodes has nil for an inode that the servers did not find.
	inodes  map[meta.Ino]*inode
	journal Journal
	// unraised are the removals that the next CatchUp has to report; see Postpone.
	unraised []fsevents.Event
}

// Name is an entry of a watched directory. If the field Name is empty, it is the watched inode Dir itself, which may be a file.
type Name struct {
	Dir  meta.Ino
	Name meta.RawPath
	File fsevents.File // zero if the name no longer exists
	Path fsevents.Path // of the watched inode itself
}

// Journal is told of each change to the names in a Set, so that those can outlive the process.
type Journal interface{ Record(Name) }

type inode struct {
	path    fsevents.Path
	self    fsevents.InspectedEntry
	entries map[meta.RawPath]fsevents.InspectedEntry
	// inherited says that only the names are known, from an earlier process's Journal.
	inherited bool
	// unreported says that Watch has read the inode. It may have seen changes that no event has reported.
	unreported bool
}

// New returns a set that holds the names that an earlier process has left in the journal.
func New(journal Journal, inherited []Name) *Set {
	s := &Set{inodes: map[meta.Ino]*inode{}, journal: journal}
	for _, n := range inherited {
		if s.inodes[n.Dir] == nil {
			s.inodes[n.Dir] = &inode{entries: map[meta.RawPath]fsevents.InspectedEntry{}, inherited: true}
		}
		entry := fsevents.InspectedEntry{PathStep: fsevents.PathStep{Name: n.Name, Ino: n.File.Ino}, Mode: n.File.Mode}
		watched := s.inodes[n.Dir]
		if n.Name == "" {
			watched.self, watched.path = entry, n.Path
		} else {
			watched.entries[n.Name] = entry
		}
	}
	return s
}

// Clear empties the set and its journal.
func (s *Set) Clear() { s.replace(map[meta.Ino]*inode{}) }

func (s *Set) replace(inodes map[meta.Ino]*inode) {
	for ino, old := range s.inodes {
		if _, kept := inodes[ino]; !kept {
			s.record(ino, old, nil)
		}
	}
	for ino, current := range inodes {
		s.record(ino, s.inodes[ino], current)
	}
	s.inodes = inodes
}

// record tells the journal the differences between two states of an inode, of which either may be nil.
func (s *Set) record(dir meta.Ino, old, current *inode) {
	if old == current {
		return
	}
	old, current = cmp.Or(old, &inode{}), cmp.Or(current, &inode{})
	if old.self.Ino != current.self.Ino || !slices.Equal(old.path, current.path) {
		s.recordPath(dir, current)
	}
	for name := range old.entries {
		if _, kept := current.entries[name]; !kept {
			s.journal.Record(Name{Dir: dir, Name: name})
		}
	}
	for name, entry := range current.entries {
		if entry.Ino != old.entries[name].Ino {
			s.journal.Record(Name{Dir: dir, Name: name, File: fsevents.File{Ino: entry.Ino, Mode: entry.Mode}})
		}
	}
}

func (s *Set) recordPath(ino meta.Ino, n *inode) {
	s.journal.Record(Name{Dir: ino, File: fsevents.File{Ino: n.self.Ino, Mode: n.self.Mode}, Path: n.path})
}

// inspect reads inodes from the servers, and returns the servers' time.
func inspect(inos []meta.Ino, read Reader) (found map[meta.Ino]*inode, now int64, err error) {
	const inodesPerCall, mergePause = 1024, 50 * time.Millisecond
	found = map[meta.Ino]*inode{}
	slices.Sort(inos)
	inos = slices.Compact(inos)
	for _, ino := range inos {
		found[ino] = nil
	}
	for cookie := uint64(0); len(inos) > 0; {
		reply, err := read(fsevents.InspectCall{Inodes: inos[:min(len(inos), inodesPerCall)], Cookie: cookie})
		if err != nil {
			return nil, 0, err
		}
		if reply.Done == 0 && len(reply.Found) == 0 { // a merge is being applied
			time.Sleep(mergePause)
		}
		for _, f := range reply.Found {
			if found[f.Self.Ino] == nil {
				found[f.Self.Ino] = &inode{path: f.Path, self: f.Self, entries: map[meta.RawPath]fsevents.InspectedEntry{}}
			}
			for _, e := range f.Entries {
				found[f.Self.Ino].entries[e.Name] = e
			}
		}
		inos, cookie, now = inos[min(max(reply.Done, 0), len(inos)):], reply.Cookie, reply.Now
	}
	return found, now, nil
}

// Watch makes the set hold exactly these inodes. It reads the new ones.
func (s *Set) Watch(watched []meta.Ino, read Reader) error {
	kept := make(map[meta.Ino]*inode, len(watched))
	var added []meta.Ino
	for _, ino := range watched {
		if n, known := s.inodes[ino]; known && (n == nil || !n.inherited) {
			kept[ino] = n
		} else {
			added = append(added, ino)
		}
	}
	found, _, err := inspect(added, read)
	if err != nil {
		return err
	}
	for _, n := range found {
		if n != nil {
			n.unreported = true
		}
	}
	maps.Copy(kept, found)
	s.replace(kept)
	return nil
}

// Apply keeps the names up to date. It leaves the attributes alone, so a later CatchUp may repeat a write.
func (s *Set) Apply(root meta.Ino, events []fsevents.Event) {
	for i := range events {
		switch e := &events[i]; e.Kind {
		case fsevents.Created, fsevents.Linked:
			s.put(root, e.Path, e.File)
		case fsevents.Removed:
			s.put(root, e.Path, fsevents.File{})
			if n := s.inodes[e.File.Ino]; n != nil && slices.Equal(n.path, e.Path) {
				s.record(e.File.Ino, n, nil)
				s.inodes[e.File.Ino] = nil
			}
		case fsevents.Renamed:
			s.put(root, e.Path, fsevents.File{})
			s.put(root, e.To, e.File)
		case fsevents.Exchanged:
			s.put(root, e.Path, e.Replaced)
			s.put(root, e.To, e.File)
		}
	}
}

// put records what a path refers to now.
func (s *Set) put(root meta.Ino, path fsevents.Path, file fsevents.File) {
	if len(path) == 0 {
		return
	}
	step := fsevents.PathStep{Name: path[len(path)-1].Name, Ino: file.Ino}
	if n := s.inodes[file.Ino]; n != nil {
		n.path = append(slices.Clone(path[:len(path)-1]), step)
		s.recordPath(file.Ino, n)
	}
	if len(path) > 1 {
		root = path[len(path)-2].Ino
	}
	dir := s.inodes[root]
	if dir == nil {
		return
	}
	if file.Ino == 0 {
		delete(dir.entries, step.Name)
	} else {
		dir.entries[step.Name] = fsevents.InspectedEntry{PathStep: step, Mode: file.Mode}
	}
	s.journal.Record(Name{Dir: root, Name: step.Name, File: file})
}

// Postpone leaves events that could not be raised to the next CatchUp. A comparison alone would
// not find a removal from a directory that the set has read only afterwards, or not yet.
func (s *Set) Postpone(events []fsevents.Event) {
	for _, e := range events {
		if e.Kind == fsevents.Removed && len(e.Path) > 0 {
			s.unraised = append(s.unraised, e)
		}
	}
}

// maxNewEvents ends the descent into new directories. It is many times what an inotify queue holds.
const maxNewEvents = 1 << 17

// Missed describes changes that a mount has missed.
type Missed struct {
	Since   time.Time
	Root    meta.Ino
	Watched []meta.Ino
	// MaybeWatched are further inodes that get their events, but that the set is not to hold. It may repeat those of Watched.
	MaybeWatched []meta.Ino
}

// CatchUp reads the watched inodes again, and calls raise with events for what has changed. Of an inode that
// the set did not hold yet, it reports what has a ctime after m.Since. Removals from such a directory cannot
// be named, so CatchUp returns those that have changed. The set changes only after raise has succeeded,
// so that another call, or the next daemon, finds the same differences after a failure.
func (s *Set) CatchUp(m Missed, read Reader, raise func([]fsevents.Event) error) (unlisted []fsevents.Path, err error) {
	found, now, err := inspect(slices.Concat(m.Watched, m.MaybeWatched), read)
	if err != nil {
		return nil, err
	}
	d := difference{current: found, since: now - int64(time.Since(m.Since)), told: map[entryEvent]bool{}}
	kept := make(map[meta.Ino]*inode, len(m.Watched))
	for _, ino := range m.Watched {
		kept[ino] = found[ino]
	}
	for _, ino := range slices.Sorted(maps.Keys(found)) {
		if _, watched := kept[ino]; watched || !found[ino].isFileIn(kept, m.Root) { // otherwise its directory is compared
			d.compare(s.inodes[ino], found[ino])
		}
	}
	for i := range s.unraised {
		d.addRemoval(&s.unraised[i], m.Root)
	}
	// A recursive watcher will watch a new directory, but may not read it.
	for len(d.newDirs) > 0 && len(d.others) < maxNewEvents {
		dirs, _, err := inspect(d.newDirs, read)
		if err != nil {
			return nil, err
		}
		d.newDirs = nil
		for _, ino := range slices.Sorted(maps.Keys(dirs)) {
			if dir := dirs[ino]; dir != nil {
				d.compareEntries(&inode{}, dir)
			}
		}
	}
	// As a program would: removals with children first, and then the rest with parents first.
	slices.SortStableFunc(d.removed, func(a, b fsevents.Event) int { return cmp.Compare(len(b.Path), len(a.Path)) })
	slices.SortStableFunc(d.others, func(a, b fsevents.Event) int { return cmp.Compare(len(a.Path), len(b.Path)) })
	if events := append(d.removed, d.others...); len(events) > 0 {
		if err := raise(events); err != nil {
			return nil, err
		}
	}
	s.replace(kept)
	s.unraised = nil
	isNew := func(dir fsevents.Path) bool { return d.told[keyOf(fsevents.Created, dir)] }
	return slices.DeleteFunc(d.unlisted, isNew), nil
}
