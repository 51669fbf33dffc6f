package planner

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// Stage 2 pairs renames.
//
// A comparison by path shows a rename as a removal and an addition. If the other side has edited
// the file, that edit would conflict with the removal. So this stage finds the removed and added
// paths that hold the same file, by the file's identity, and stage 3 lets the edit follow the
// file (follow.go). Files with several names are not paired, because their paths are ambiguous;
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
	_, theirList := departures(c.theirs)
	if !slices.ContainsFunc(theirList, (*departure).isRename) && !lacksChangedPath(in.ours, in.ours.root(), c.theirs) {
		return r // theirs has renamed nothing, and ours nothing that theirs has changed
	}
	ourDiff, _ := c.ours.diff()
	if ourDiff == nil {
		return r
	}
	changedByUs := map[meta.Ino]bool{}
	markChanged(ourDiff, changedByUs)
	ours, ourList := departures(ourDiff)
	for _, t := range theirList {
		base := t.from.old
		o := ours[base.Ino]
		needsFollowing := o.isRename() || t.isRename() && changedByUs[base.Ino]
		switch {
		case needsFollowing && (isInUnit(in, in.base, t.from.path) || t.to != nil && isInUnit(in, in.theirs, t.to.path)):
			// Following it could put a database beside the other side's journal.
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
	for _, o := range ourList {
		if o.isRename() {
			r.byUs[o.from.old.Ino] = o
		}
	}
	return r
}

// lacksChangedPath reports whether ours no longer has a path of the base that theirs has changed below d. dir is our file at d.
func lacksChangedPath(ours side, dir *File, d *pathDiff) bool {
	return slices.ContainsFunc(d.children, func(child *pathDiff) bool {
		if child.old == nil {
			return false
		}
		f := ours.find(dir, child.name)
		return f == nil || lacksChangedPath(ours, f, child)
	})
}

// departures pairs the paths that one side has vacated with the paths that it has added. It returns
// the departures by the number in the base, and in the order of their old paths. A file that was
// added at two paths is paired with neither.
func departures(changes *pathDiff) (byIno map[meta.Ino]*departure, list []*departure) {
	byIno = map[meta.Ino]*departure{}
	added, copies := map[fileID]*diffAt{}, map[fileID]int{}
	var visit func(*diffAt)
	visit = func(at *diffAt) {
		if at.old == nil && !at.new.IsLinked() {
			added[at.new.id()] = at
			copies[at.new.id()]++
		} else if at.new == nil && !at.old.IsLinked() {
			byIno[at.old.Ino] = &departure{from: at}
			list = append(list, byIno[at.old.Ino])
		}
		for _, child := range at.children {
			visit(&diffAt{child, at.path + "/" + child.name, at})
		}
	}
	if changes != nil {
		visit(&diffAt{pathDiff: changes})
	}
	for _, d := range list {
		if id := d.from.old.id(); copies[id] == 1 {
			d.to, copies[id] = added[id], 0
			above := byIno[d.from.parent.old.Ino]
			d.implicit = above != nil && above.to == d.to.parent && d.from.name == d.to.name
		}
	}
	return byIno, list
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
