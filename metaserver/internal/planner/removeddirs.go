package planner

import (
	"agentdrive/metaserver/internal/buildoutput"
	"agentdrive/metaserver/meta"
)

// Git has no directories: it removes one together with its last file. So if one side has removed a directory,
// that means only that it has removed the files which it knew. For example, theirs runs "git rm changes/old",
// which also removes /changes, and ours adds /changes/new. The result has /changes with only the new file.
// New files that only tools use, such as __pycache__, do not keep a directory.
//
// Three kinds of change by the other side are a conflict for the whole directory:
//
//   - a change of a file, unless the removing side has only renamed that file
//   - an addition where the removing side has moved files out, since the new file may belong with them
//   - an addition to a unit, such as a journal, which would be left without its database

// removal compares a removed directory with the changes that the other side has made below it.
type removal struct {
	in       *input
	other    side
	followed func(*pathDiff) bool // whether a change follows a rename of the removing side
	vacated  map[meta.Ino]bool    // by the removing side

	moved    []change // the changes that follow renames
	caches   []string // the changed caches, which go with the directory
	hasAdded bool     // the other side has added a file, as opposed to one that the options only leave out
	conflict bool
}

// additions returns the part of d that adds files, or nil. d is a change of the other side at path.
func (r *removal) additions(path string, d *pathDiff) *pathDiff {
	in := r.in
	switch {
	case d == nil || d.new == nil:
	case d.old != nil && r.followed(d):
		r.moved = append(r.moved, change{pathDiff: d, path: path})
	case in.excludedFromRemoval[path]:
		return d
	case !d.any((*pathDiff).addsOrModifies):
	case buildoutput.CacheRuleFor(path, d.new.IsDir()) == buildoutput.Always:
		r.caches = append(r.caches, path)
	case d.old == nil:
		r.conflict = r.conflict || isInUnit(in, r.other, path)
		r.hasAdded = true
		return d
	case in.caches.isCache(path, r.other, d.new) && !d.any(func(d *pathDiff) bool { return d.old == nil }):
		r.caches = append(r.caches, path)
	case d.old.isDir() && !d.changesState():
		added := &pathDiff{name: d.name, new: d.new}
		for _, child := range d.children {
			if child := r.additions(path+"/"+child.name, child); child != nil {
				added.children = append(added.children, child)
			}
		}
		if added.children != nil {
			r.conflict = r.conflict || r.hasAdded && r.vacated[d.old.Ino]
			return added
		}
	default:
		r.conflict = r.conflict || !in.options.Contents.equalState(in.base, d.old, r.other, d.new)
	}
	return nil
}

// mergeRemovedDirectory decides a directory that one side has removed, and reports whether that was the case.
func (d *decider) mergeRemovedDirectory(c change) (done bool) {
	switch {
	case !d.in.mergesContents() || !c.old.isDir():
		return false
	case c.new == nil && c.ours.isDir():
		d.mergeTheirRemoval(c)
		return true
	case c.ours == nil && c.new.isDir() && d.follower.all.byUs[c.old.Ino] == nil:
		d.mergeOurRemoval(c)
		return true
	}
	return false
}

func (d *decider) mergeTheirRemoval(c change) {
	f := d.follower
	r := &removal{in: d.in, other: d.in.ours, vacated: f.all.vacatedByThem, followed: func(ours *pathDiff) bool { return f.theirRename(ours.old, ours.new) != nil }}
	added := r.additions(c.path, compareFiles(d.in.base, d.in.ours, c.name, c.old, c.ours))
	switch {
	case r.conflict:
		if d.conflict(c) {
			d.out.replace(d.in, c)
		}
	case added != nil:
		for _, child := range c.children {
			d.mergeEntry(c.path+"/"+child.name, child, c.ours)
		}
	default:
		for _, m := range r.moved {
			d.mergeMoved(f.byThem[m.old.Ino], m.new)
		}
		d.out.skip(r.caches...)
		d.out.replace(d.in, c)
	}
}

func (d *decider) mergeOurRemoval(c change) {
	r := &removal{in: d.in, other: d.in.theirs, vacated: d.follower.all.vacatedByUs, followed: func(theirs *pathDiff) bool { return d.ourRename(theirs) != nil }}
	added := r.additions(c.path, c.pathDiff)
	if r.conflict || d.hasUnfollowedRename(c.pathDiff) {
		if d.conflict(c) {
			d.out.replace(d.in, c)
		}
		return
	}
	for _, m := range r.moved {
		d.followRename(m)
	}
	d.out.skip(r.caches...)
	if added != nil {
		d.out.takeOnly(added)
		d.out.replace(d.in, change{added, c.path, c.dir, nil})
	}
}

// hasUnfollowedRename reports whether theirs has changed a directory at or below diff that ours has renamed,
// but to which the changes cannot follow. Their removals in that directory must not be dropped silently.
func (d *decider) hasUnfollowedRename(diff *pathDiff) bool {
	return diff.any(func(x *pathDiff) bool {
		return x.old.isDir() && x.new.isDir() && d.follower.all.byUs[x.old.Ino] != nil && d.ourRename(x) == nil && x.any((*pathDiff).changesState)
	})
}

// takeOnly limits each of their directories in added to the children that added lists.
func (out *decisions) takeOnly(added *pathDiff) {
	added.any(func(d *pathDiff) bool {
		if d.new.isDir() {
			out.onlyChildren[d.new.Ino] = d.children
		}
		return false
	})
}
