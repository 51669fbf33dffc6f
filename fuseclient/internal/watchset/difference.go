package watchset

import (
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
)

// difference collects the events that lead from one state of the watched inodes to another. A rename
// shows as a removal and a creation.
type difference struct {
	current map[meta.Ino]*inode
	since   int64 // by the servers' clock

	removed, others []meta.Event
	told            map[entryEvent]bool // a file and its directory may both be watched
}

type entryEvent struct {
	kind meta.EventKind
	dir  meta.Ino
	step meta.PathStep
}

func (d *difference) add(kind meta.EventKind, path meta.EventPath, entry meta.InspectedEntry) {
	key := entryEvent{kind: kind, step: entry.PathStep}
	if len(path) > 0 {
		key.step = path[len(path)-1]
	}
	if len(path) > 1 {
		key.dir = path[len(path)-2].Ino
	}
	if d.told[key] || kind == meta.EventWritten && entry.Mode&meta.ModeType != meta.ModeRegular {
		return
	}
	d.told[key] = true
	e := meta.Event{Kind: kind, Path: path, File: meta.EventFile{Ino: entry.Ino, Mode: entry.Mode}}
	if kind != meta.EventRemoved {
		d.others = append(d.others, e)
		return
	}
	current, watched := d.current[entry.Ino]
	e.File.Gone = watched && current == nil
	d.removed = append(d.removed, e)
}

func (d *difference) addNew(path meta.EventPath, entry meta.InspectedEntry) {
	d.add(meta.EventCreated, path, entry)
	d.add(meta.EventWritten, path, entry)
}

func (n *inode) pathOf(entry meta.InspectedEntry) meta.EventPath {
	return append(slices.Clip(n.path), entry.PathStep)
}

// compare compares two states of a watched inode, of which either may be nil.
func (d *difference) compare(old, current *inode) {
	switch {
	case old == nil && current == nil:
	case old == nil:
		d.guess(current)
	case current == nil:
		d.compareEntries(old, &inode{path: old.path})
		if len(old.path) > 0 {
			d.add(meta.EventRemoved, old.path, old.self)
		}
	default:
		d.compareAttributes(current.path, old.self, current.self)
		d.compareEntries(old, current)
	}
}

// guess reports what may have changed in an inode whose earlier state is unknown.
func (d *difference) guess(n *inode) {
	if n.self.Ctime >= d.since {
		d.add(meta.EventWritten, n.path, n.self)
		d.add(meta.EventAttrsSet, n.path, n.self) // for a directory, this stands for removed entries too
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
			d.add(meta.EventRemoved, current.pathOf(entry), entry)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(current.entries)) {
		if entry := current.entries[name]; entry.Ino != old.entries[name].Ino {
			d.addNew(current.pathOf(entry), entry)
		} else {
			d.compareAttributes(current.pathOf(entry), old.entries[name], entry)
		}
	}
}

func (d *difference) compareAttributes(path meta.EventPath, old, current meta.InspectedEntry) {
	isDir := current.Mode&meta.ModeType == meta.ModeDir // whose times change with its entries
	switch {
	case old.Mode != current.Mode:
		d.add(meta.EventAttrsSet, path, current)
		d.add(meta.EventWritten, path, current)
	case isDir:
	case old.DataVersion != current.DataVersion || old.Mtime != current.Mtime:
		d.add(meta.EventWritten, path, current)
	case old.Ctime != current.Ctime:
		d.add(meta.EventAttrsSet, path, current)
	}
}
