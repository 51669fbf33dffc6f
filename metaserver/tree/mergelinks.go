package tree

import (
	"cmp"
	"path"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A merge decides each path alone, which would split a file whose names come from both sides.
// This file finds our inode for each file that the merge takes, so that all names share it.

func (f *comparedFile) isLinked() bool { return f != nil && !f.IsDir() && f.Nlink > 1 }

func sameFile(a, b *comparedFile) bool { return a != nil && b != nil && a.id() == b.id() }

// takenName is a path that the merge gives to their file, which is not a directory.
type takenName struct {
	path         string
	ours, theirs *comparedFile
}

// counterpart is our version of one of their files.
type counterpart struct {
	ours     *comparedFile
	oursWins bool // it only gains names
}

// linkPlan is the part of a MergePlan that is about files instead of paths. A rollback leaves it empty.
type linkPlan struct {
	taken        []takenName
	lostNames    map[meta.Ino]uint32      // by our number
	conflicted   map[meta.Ino]bool        // by our number: whether they won
	matched      map[meta.Ino]bool        // by our number
	counterparts map[meta.Ino]counterpart // by their number
}

func newLinkPlan() linkPlan {
	return linkPlan{nil, map[meta.Ino]uint32{}, map[meta.Ino]bool{}, map[meta.Ino]bool{}, map[meta.Ino]counterpart{}}
}

// take records a path that changes from ours to theirs.
func (l *linkPlan) take(path string, d *pathDiff) {
	if d.old != nil {
		l.lostNames[d.old.Ino]++
	}
	if d.new != nil && !d.new.IsDir() {
		l.taken = append(l.taken, takenName{path, d.old, d.new})
	}
}

// matchFiles finds the counterparts. changes leads from the base to theirs.
func (p *MergePlan) matchFiles(changes *pathDiff) error {
	basePaths, earlier := map[meta.Ino][]string{}, map[fileID]*comparedFile{}
	changes.walk("", func(path string, d *pathDiff) {
		if d.old == nil || d.old.IsDir() {
			return
		}
		if !p.isCrossed(d.old) { // else their numbers mean other files in the base
			ino := p.base.stored(d.old.Ino).ino
			basePaths[ino] = append(basePaths[ino], path)
		}
		if d.old.Ino >= firstEarlier {
			earlier[d.old.id()] = d.old
		}
	})
	ours, theirs, seen := newPathCache(p.ours), newPathCache(p.theirs), map[meta.Ino]bool{}
	for _, name := range p.taken {
		ino := name.theirs.Ino
		if !seen[ino] {
			seen[ino] = true
			file, err := p.findCounterpart(name, basePaths[ino], ours, theirs)
			if err == nil && file != nil {
				err = p.mergeFile(name.path, earlier[file.id()], file, name.theirs)
			}
			if err != nil {
				return err
			}
		}
		// The path was counted as if it got their version.
		if c := p.counterparts[ino]; c.oursWins && sameState(name.ours, name.theirs) {
			p.Summary.Modified++
		} else if c.oursWins && sameState(name.ours, c.ours) {
			p.Summary.Modified--
		}
	}
	return nil
}

// findCounterpart looks under the names that their file had, and then under those it has.
// The id alone is not enough: we have two copies of a file that the sides once renamed differently.
func (p *MergePlan) findCounterpart(name takenName, paths []string, ours, theirs *pathCache) (*comparedFile, error) {
	fits := func(f *comparedFile) bool { return sameFile(f, name.theirs) && !p.matched[f.Ino] && !p.moved[f.Ino] }
	if fits(name.ours) && (len(paths) == 0 || slices.Contains(paths, name.path)) {
		return name.ours, nil
	}
	if name.theirs.isLinked() && p.revert == nil {
		links, err := theirs.pathsOf(name.theirs.Ino)
		if err != nil {
			return nil, err
		}
		slices.Sort(links)
		paths = append(paths, links...)
	}
	for _, path := range append(paths, name.path) {
		if f, err := ours.resolve(path); err != nil || fits(f) {
			return f, err
		}
	}
	return nil, nil
}

// mergeFile decides which version all names of a file get. earlier is its base, if a merge has left it out.
func (p *MergePlan) mergeFile(path string, earlier, ours, theirs *comparedFile) error {
	c, keptNames := counterpart{ours: ours}, ours.Nlink-p.lostNames[ours.Ino]
	if keptNames > 0 && !ours.isLinked() && !theirs.isLinked() {
		return nil // a rename must not become a link
	}
	if keptNames > 0 && !sameState(ours, theirs) {
		inBase := theirs.Ino
		if p.crossed {
			inBase = ours.Ino
		}
		base, err := p.base.file(inBase)
		base = cmp.Or(earlier, base)
		theirsWon, conflicted := p.conflicted[ours.Ino]
		switch {
		case err != nil && !errs.Is(err, errs.Stale):
			return err
		case sameState(ours, base):
		case sameState(theirs, base):
			c.oursWins = true
		case conflicted:
			c.oursWins = !theirsWon
		default:
			c.oursWins = !p.conflict(path, &pathDiff{old: base, new: theirs}, ours)
		}
		if !c.oursWins {
			p.Summary.Modified += uint64(keptNames)
		}
	}
	p.counterparts[theirs.Ino], p.matched[ours.Ino] = c, true
	return nil
}

// pathCache converts between the paths and inodes of a side, and reads each directory once.
// The path of the root is "".
type pathCache struct {
	side
	files map[string]*comparedFile
	paths map[meta.Ino][]string
	names map[meta.Ino]map[meta.Ino][]string // by directory and file
}

func newPathCache(s side) *pathCache {
	return &pathCache{s, map[string]*comparedFile{}, map[meta.Ino][]string{meta.RootIno: {""}}, map[meta.Ino]map[meta.Ino][]string{}}
}

func (c *pathCache) resolve(p string) (f *comparedFile, err error) {
	if f, ok := c.files[p]; ok {
		return f, nil
	}
	if p == "" {
		f, err = c.file(meta.RootIno)
	} else {
		dir, name := path.Split(p)
		if f, err = c.resolve(dir[:len(dir)-1]); err == nil {
			f, err = c.find(f, name)
		}
	}
	c.files[p] = f
	return f, err
}

// pathsOf returns the paths of an inode in any order.
func (c *pathCache) pathsOf(ino meta.Ino) (paths []string, err error) {
	if paths, ok := c.paths[ino]; ok {
		return paths, nil
	}
	n, err := c.inode(c.v, ino)
	if err != nil {
		return nil, err
	}
	parents, err := c.parents(c.v, n)
	for dir := range parents {
		above, aboveErr := c.pathsOf(dir)
		names, namesErr := c.namesIn(dir)
		err = cmp.Or(err, aboveErr, namesErr)
		for _, prefix := range above {
			for _, name := range names[ino] {
				paths = append(paths, prefix+"/"+name)
			}
		}
	}
	if n.IsDir() {
		c.paths[ino] = paths
	}
	return paths, err
}

func (c *pathCache) namesIn(dir meta.Ino) (map[meta.Ino][]string, error) {
	if names := c.names[dir]; names != nil {
		return names, nil
	}
	names := map[meta.Ino][]string{}
	c.names[dir] = names
	return names, c.eachEntry(dir, func(name string, ino meta.Ino) error {
		names[ino] = append(names[ino], name)
		return nil
	})
}
