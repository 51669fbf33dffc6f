package watchset

import (
	"cmp"
	"maps"
	"slices"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// difference collects the events that lead from one state of the watched inodes to another. A rename
// shows as a removal and a creation.
type difference struct {
	current map[meta.Ino]*inode
	since   int64 // by the servers' clock

	removed, others []fsevents.Event
	newDirs         []meta.Ino          // whose entries have not been added
	unlisted        []fsevents.Path     // changed directories whose earlier entries are unknown
	told            map[entryEvent]bool // a file and its directory may both be watched
}

type entryEvent struct {
	kind fsevents.Kind
	dir  meta.Ino
	step fsevents.PathStep
}

// keyOf identifies the entry at the end of a path, also after its directory has been renamed.
func keyOf(kind fsevents.Kind, path fsevents.Path) entryEvent {
	key := entryEvent{kind: kind}
	if len(path) > 0 {
		key.step = path[len(path)-1]
	}
	if len(path) > 1 {
		key.dir = path[len(path)-2].Ino
	}
	return key
}

func (d *difference) add(kind fsevents.Kind, path fsevents.Path, entry fsevents.InspectedEntry) {
	key := keyOf(kind, path)
	if d.told[key] || kind == fsevents.Written && entry.Mode&meta.ModeType != meta.ModeRegular {
		return
	}
	d.told[key] = true
	e := fsevents.Event{Kind: kind, Path: path, File: fsevents.File{Ino: entry.Ino, Mode: entry.Mode}}
	if kind != fsevents.Removed {
		d.others = append(d.others, e)
		return
	}
	current, watched := d.current[entry.Ino]
	e.File.Gone = watched && current == nil
	d.removed = append(d.removed, e)
}

func (d *difference) addNew(path fsevents.Path, entry fsevents.InspectedEntry) {
	d.add(fsevents.Created, path, entry)
	d.add(fsevents.Written, path, entry)
	if _, watched := d.current[entry.Ino]; !watched && entry.Mode&meta.ModeType == meta.ModeDir {
		d.newDirs = append(d.newDirs, entry.Ino)
	}
}

// addRemoval adds a known removal under the present path of its directory, unless the file is back.
func (d *difference) addRemoval(e *fsevents.Event, root meta.Ino) {
	key := keyOf(e.Kind, e.Path)
	entry := fsevents.InspectedEntry{PathStep: fsevents.PathStep{Name: key.step.Name, Ino: e.File.Ino}, Mode: e.File.Mode}
	if dir := d.current[cmp.Or(key.dir, root)]; dir != nil && dir.entries[entry.Name].Ino != entry.Ino {
		d.add(fsevents.Removed, dir.pathOf(entry), entry)
	}
}

func (n *inode) pathOf(entry fsevents.InspectedEntry) fsevents.Path {
	return append(slices.Clip(n.path), entry.PathStep)
}

func (n *inode) isDir() bool { return n.self.Mode&meta.ModeType == meta.ModeDir }

// isFileIn reports whether n, which may be nil, is a file in one of the directories.
func (n *inode) isFileIn(dirs map[meta.Ino]*inode, root meta.Ino) bool {
	return n != nil && !n.isDir() && dirs[cmp.Or(keyOf(0, n.path).dir, root)] != nil
}

// wasReadLate reports whether an inode was first read only after some of the missed changes.
func (d *difference) wasReadLate(n *inode) bool {
	if !n.unreported {
		return false
	}
	for _, entry := range n.entries {
		if entry.Ctime >= d.since {
			return true
		}
	}
	return n.self.Ctime >= d.since
}

// compare compares two states of a watched inode, of which either may be nil.
func (d *difference) compare(old, current *inode) {
	switch {
	case current == nil && (old == nil || old.self.Ino == 0): // its path is unknown
	case old == nil:
		d.guess(current)
		d.noteUnlisted(current)
	case current == nil:
		d.compareEntries(old, &inode{path: old.path})
		if len(old.path) > 0 {
			d.add(fsevents.Removed, old.path, old.self)
		}
	case old.inherited:
		d.compareEntries(old, current)
		d.guess(current)
	default:
		d.compareAttributes(current.path, old.self, current.self)
		d.compareEntries(old, current)
		if d.wasReadLate(old) {
			d.guess(current)
			d.noteUnlisted(old)
		}
	}
}

// noteUnlisted takes the earliest known state of an inode.
func (d *difference) noteUnlisted(n *inode) {
	if n.isDir() && n.self.Ctime >= d.since {
		d.unlisted = append(d.unlisted, n.path)
	}
}

// guess reports what may have changed in an inode whose earlier state is unknown.
func (d *difference) guess(n *inode) {
	if n.self.Ctime >= d.since {
		d.add(fsevents.Written, n.path, n.self)
		d.add(fsevents.AttrsSet, n.path, n.self) // for a directory, this stands for removed entries too
	}
	for _, name := range slices.Sorted(maps.Keys(n.entries)) {
		if entry := n.entries[name]; entry.Ctime >= d.since {
			d.addNew(n.pathOf(entry), entry)
		}
	}
}

func (d *difference) compareEntries(old, current *inode) {
	for _, name := range slices.Sorted(maps.Keys(old.entries)) {
		if entry := old.entries[name]; entry.Ino != current.entries[name].Ino {
			d.add(fsevents.Removed, current.pathOf(entry), entry)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(current.entries)) {
		if entry := current.entries[name]; entry.Ino != old.entries[name].Ino {
			d.addNew(current.pathOf(entry), entry)
		} else if !old.inherited {
			d.compareAttributes(current.pathOf(entry), old.entries[name], entry)
		}
	}
}

func (d *difference) compareAttributes(path fsevents.Path, old, current fsevents.InspectedEntry) {
	isDir := current.Mode&meta.ModeType == meta.ModeDir // whose times change with its entries
	switch {
	case old.Mode != current.Mode:
		d.add(fsevents.AttrsSet, path, current)
		d.add(fsevents.Written, path, current)
	case isDir:
	case old.DataVersion != current.DataVersion || old.Mtime != current.Mtime:
		d.add(fsevents.Written, path, current)
	case old.Ctime != current.Ctime:
		d.add(fsevents.AttrsSet, path, current)
	}
}
