package planner

import (
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

// Stage 2 pairs renames.
//
// A comparison by path shows a rename as a removal and an addition. If the other side has edited
// the file, that edit would conflict with the removal. So this stage finds the removed and added
// paths that hold the same file, by the file's identity or else by its content (similar.go).
// Stage 3 lets the edit follow the file (follow.go). Files with several names are not paired, because their paths are ambiguous;
// links.go handles them.
//
// For example, the base has /a, /b, /c and /d:
//
//	ours          theirs        result
//	mv a x        edits a       byUs: their edit goes to /x
//	edits b       mv b y        byThem: our edited file moves to /y
//	mv c z        mv c z        byBoth: /z is merged against the base's /c
//	mv d v        mv d w        a dispute, which is reported as a conflict at /d

// renames is the result of stage 2.
type renames struct {
	byUs map[meta.Ino]*departure // our renames, by the number in the base; empty if none can matter
	// byThem has their renames of files that ours has changed, by the number in the base.
	// Their other renames need nothing special: the removal and the addition give the right result.
	byThem   map[meta.Ino]*departure
	byBoth   map[meta.Ino]*File // the base's file, if both sides gave it the same new path; by their number
	disputes []dispute
	// The directories of the base that a side has removed or renamed, and out of which it has moved a file.
	vacatedByUs, vacatedByThem map[meta.Ino]bool
}

// dispute is a file that one side has renamed, and the other side has removed or renamed differently.
type dispute struct {
	path         string // in the base
	ours, theirs meta.DiffKind
}

// diffAt is a difference with its position in the tree of differences.
type diffAt struct {
	*pathDiff
	path   string
	parent *diffAt
}

// departure is a path of the base that one side no longer has.
type departure struct {
	from, to *diffAt // to is nil if the file was removed
	implicit bool    // the file only went along with its renamed directory
}

func (d *departure) isRename() bool { return d != nil && d.to != nil && !d.implicit }

// pairRenames is stage 2. Without changes of ours there is nothing to follow.
func pairRenames(in *input, c changes) renames {
	r := renames{byUs: map[meta.Ino]*departure{}, byThem: map[meta.Ino]*departure{}, byBoth: map[meta.Ino]*File{}}
	if c.theirs == nil || !in.mergesContents() {
		return r
	}
	theirs := findDepartures(c.theirs)
	if !slices.ContainsFunc(theirs.list, (*departure).isRename) && !meetsRemoval(in.ours, in.ours.root(), c.theirs) {
		return r
	}
	r.vacatedByThem = theirs.vacated()
	ourDiff, _ := c.ours.diff()
	if ourDiff == nil {
		return r
	}
	changedByUs, changedByThem := map[meta.Ino]bool{}, map[meta.Ino]bool{}
	markChanged(ourDiff, changedByUs)
	markChanged(c.theirs, changedByThem)
	ours := findDepartures(ourDiff)
	ours.pairSimilar(in, in.ours, changedByThem)
	theirs.pairSimilar(in, in.theirs, changedByUs)
	r.vacatedByUs, r.vacatedByThem = ours.vacated(), theirs.vacated()
	for _, t := range theirs.list {
		base := t.from.old
		o := ours.byIno[base.Ino]
		needsFollowing := o.isRename() || t.isRename() && changedByUs[base.Ino]
		switch {
		case needsFollowing && (isInUnit(in, in.base, t.from.path) || t.to != nil && isInUnit(in, in.theirs, t.to.path)):
			// Following it could put a database beside the other side's journal.
		case needsFollowing && in.caches.isInCache(t.from.path):
		case t.isRename() && o.isRename() && t.to.path == o.to.path:
			r.byBoth[t.to.new.Ino] = base
		case t.isRename() && o.isRename():
			r.disputes = append(r.disputes, dispute{t.from.path, meta.DiffRenamed, meta.DiffRenamed})
		case t.isRename() && o != nil && o.to == nil:
			r.disputes = append(r.disputes, dispute{t.from.path, meta.DiffRemoved, meta.DiffRenamed})
		case t.to == nil && o.isRename():
			r.disputes = append(r.disputes, dispute{t.from.path, meta.DiffRenamed, meta.DiffRemoved})
		case t.isRename() && changedByUs[base.Ino] && (base.IsDir() || base.IsRegular()):
			r.byThem[base.Ino] = t
		}
	}
	for _, o := range ours.list {
		if o.isRename() {
			r.byUs[o.from.old.Ino] = o
		}
	}
	return r
}

// meetsRemoval reports whether one side no longer has a path of the base that the other has changed. Only then can a
// rename matter. It examines their changes below d, where ours has dir.
func meetsRemoval(ours side, dir *File, d *pathDiff) bool {
	return slices.ContainsFunc(d.children, func(child *pathDiff) bool {
		if child.old == nil {
			return false
		}
		f := ours.find(dir, child.name)
		return f == nil || child.new == nil && !identical(f, child.old) || meetsRemoval(ours, f, child)
	})
}

// departures has the paths that one side has vacated, and the paths that it has added.
type departures struct {
	list  []*departure            // in the order of their old paths
	byIno map[meta.Ino]*departure // by the number in the base
	added []*diffAt
}

// findDepartures pairs the paths by the identity of their files. A file that was added at two paths is paired with neither.
func findDepartures(changes *pathDiff) *departures {
	d := &departures{byIno: map[meta.Ino]*departure{}}
	var visit func(*diffAt)
	visit = func(at *diffAt) {
		if at.old == nil && !at.new.IsLinked() {
			d.added = append(d.added, at)
		} else if at.new == nil && !at.old.IsLinked() {
			d.byIno[at.old.Ino] = &departure{from: at}
			d.list = append(d.list, d.byIno[at.old.Ino])
		}
		for _, child := range at.children {
			visit(&diffAt{child, at.path + "/" + child.name, at})
		}
	}
	if changes != nil {
		visit(&diffAt{pathDiff: changes})
	}
	if len(d.list) == 0 {
		return d
	}
	byID, copies := map[fileID]*diffAt{}, map[fileID]int{}
	for _, at := range d.added {
		byID[at.new.id()] = at
		copies[at.new.id()]++
	}
	for _, x := range d.list {
		above := d.byIno[x.from.parent.old.Ino]
		if id := x.from.old.id(); copies[id] == 1 {
			x.to, copies[id] = byID[id], 0
		} else if above != nil && above.to != nil {
			x.to = above.to.replacementOf(x.from)
		}
		x.implicit = x.to != nil && above != nil && above.to != nil && above.to.pathDiff == x.to.parent.pathDiff && x.from.name == x.to.name
	}
	return d
}

// replacementOf returns the child of a renamed directory that has the name and the type of old, or nil.
// For example, after "mv d e; sed -i s/a/b/ e/f", the new inode of /e/f stands for /d/f.
func (dir *diffAt) replacementOf(old *diffAt) *diffAt {
	i, found := slices.BinarySearchFunc(dir.children, old.name, func(d *pathDiff, name string) int { return strings.Compare(d.name, name) })
	if !found || dir.children[i].new.id().kind != old.old.id().kind {
		return nil
	}
	return &diffAt{dir.children[i], dir.path + "/" + old.name, dir}
}

// unpaired returns the added paths at which no departure ends.
func (d *departures) unpaired() []*diffAt {
	paired := map[*pathDiff]bool{}
	for _, x := range d.list {
		if x.to != nil {
			paired[x.to.pathDiff] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(d.added), func(at *diffAt) bool { return paired[at.pathDiff] })
}

// vacated returns the value for renames.vacatedByUs or vacatedByThem.
func (d *departures) vacated() map[meta.Ino]bool {
	dirs := map[meta.Ino]bool{}
	for _, x := range d.list {
		for at := x.from; x.to != nil && at.new == nil; at = at.parent {
			dirs[at.old.Ino] = at.old.IsDir()
		}
	}
	return dirs
}

// markChanged adds to changed the files of the base at or below which a state has changed.
// It reports whether d has such a change.
func markChanged(d *pathDiff, changed map[meta.Ino]bool) bool {
	found := d.changesState()
	for _, child := range d.children {
		found = markChanged(child, changed) || found
	}
	if found && d.old != nil {
		changed[d.old.Ino] = true
	}
	return found
}
