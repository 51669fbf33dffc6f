package state

import (
	"slices"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/internal/recent"
	"agentdrive/metaserver/meta"
)

// hardLinks finds the names of files that have several. The state knows only their directories, so
// each of those is read, once in an observation.
type hardLinks struct {
	// current has the names in the state of the inodes that the observation may ask about, in the directories that were read.
	current map[meta.Ino][]place
	read    map[meta.Ino]bool
	// then has the last result of namesOf. later has the changes to the names that it has not undone yet, newest first.
	then  map[meta.Ino][]place
	later map[meta.Ino][]nameChange
}

// nameChange says that an inode has lost one name and got another. Either may be zero.
type nameChange struct{ lost, got place }

func newHardLinks() hardLinks {
	return hardLinks{
		current: map[meta.Ino][]place{}, read: map[meta.Ino]bool{},
		then: map[meta.Ino][]place{}, later: map[meta.Ino][]nameChange{},
	}
}

// want is called for each inode before the first call of namesOf.
func (h *hardLinks) want(ino meta.Ino) { h.current[ino] = nil }

func (h *hardLinks) goBackBefore(c *recent.Change) {
	note := func(ino meta.Ino, lost, got recent.Name) {
		h.later[ino] = append(h.later[ino], nameChange{place(lost), place(got)})
	}
	switch c.Kind {
	case fsevents.Created, fsevents.Linked:
		note(c.File.Ino, recent.Name{}, c.At)
	case fsevents.Removed, fsevents.Renamed:
		note(c.File.Ino, c.At, c.To)
		if c.Replaced.Ino != 0 {
			note(c.Replaced.Ino, c.To, recent.Name{})
		}
	case fsevents.Exchanged:
		note(c.File.Ino, c.At, c.To)
		note(c.Replaced.Ino, c.To, c.At)
	}
}

// namesOf returns the names that an inode had at the time of the current event. It may omit those outside the root.
func (o *observation) namesOf(ino meta.Ino) (names []place, err error) {
	names, known := o.links.then[ino]
	if !known {
		names, err = o.currentNames(ino)
	}
	for _, change := range o.links.later[ino] {
		names = slices.DeleteFunc(names, func(at place) bool { return at == change.got || at == change.lost })
		if change.lost.Dir != 0 {
			names = append(names, change.lost)
		}
	}
	o.links.then[ino], o.links.later[ino] = names, nil
	return names, err
}

func (o *observation) currentNames(ino meta.Ino) ([]place, error) {
	dirs, err := o.space.LinkParents(o.v, ino)
	if err != nil {
		return nil, err
	}
	if len(dirs) == 0 {
		if attr, err := o.attrOf(ino); err != nil || attr.Nlink == 0 && len(o.links.later[ino]) > 0 {
			return nil, err // the later changes tell its names better than the place where it was last seen
		}
		at, err := o.findNow(ino)
		return []place{at}, err
	}
	for _, dir := range dirs {
		if err := o.readLinksIn(dir); err != nil {
			return nil, err
		}
	}
	return slices.Clone(o.links.current[ino]), nil
}

// readLinksIn skips a directory outside the root, such as pnpm's store.
func (o *observation) readLinksIn(dir meta.Ino) error {
	if o.links.read[dir] {
		return nil
	}
	if path, err := o.pathTo(place{Dir: dir}, 0); path == nil {
		return err
	}
	o.links.read[dir] = true
	return o.space.Names(o.v, dir, func(name string, child meta.Ino) bool {
		if names, wanted := o.links.current[child]; wanted {
			o.links.current[child] = append(names, place{dir, name})
		}
		return true
	})
}
