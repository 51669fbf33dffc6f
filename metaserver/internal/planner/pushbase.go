package planner

import (
	"slices"

	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// A push uploads a fork's changes to a bucket, and a refresh brings them into the parent, which mirrors that bucket.
// Neither leaves a merge mark, so the next update would take the fork's own changes for the parent's. For example, the
// fork creates /n, pushes, and removes /n. Against the old base, the parent has added /n, and the update would bring it back.
// So the base gets the pushed changes. A push counts only for the paths that it has recorded: at any other path, the same
// change is a colleague's. A write that was under way when its push was killed counts as made. For a path of a push:
//
//   - If theirs has the snapshot's content, the change has arrived. The base gets their file, so ours stays as it is.
//   - Otherwise somebody else has changed the path, perhaps after the push. If the fork has taken its change back, the
//     base gets the snapshot's file. Their file is then merged or is a conflict, and does not silently replace ours.
//
// These rules apply while the base has the path as it was before the push. A base can return to that state: the fork pushes
// the new file /n, an update brings it, a colleague deletes it, and a second update brings that. If the colleague then
// creates /n again, that is not the push arriving. So the second update records in its mark that the push is spent. Its
// mirror was refreshed after the first update, and so has the other changes of that push too, and those of earlier pushes.

// Push is the snapshot that a push has taken of ours, and the base that an update had at that time.
type Push struct {
	Snapshot layers.Point
	Base     Base
	// Paths has the recorded paths and their directories, each with a leading slash.
	// It is nil for a push of release 0.5, which may have written any path.
	Paths map[string]bool
}

// pushedPath is one path in the two versions of a Push.
type pushedPath struct {
	snapshot, base side
	pushed, before *File
	path           string
	recorded       map[string]bool // Push.Paths
}

// alignPushes aligns their changes, which start at the root.
func (a *baseAligner) alignPushes(theirs *pathDiff) {
	var roots []pushedPath
	for _, push := range a.in.ancestry.Pushes {
		if push.Base.Pin <= a.in.ancestry.SpentPushes {
			continue
		}
		snapshot, base := a.in.store.side(push.Snapshot), push.Base.side(a.in.store)
		roots = append(roots, pushedPath{snapshot, base, snapshot.root(), base.root(), "", push.Paths})
	}
	a.alignPushedChildren(meta.RootIno, theirs, a.in.ours.root(), roots)
}

// alignPushedChildren aligns their changes below the base's directory dir, and reports whether all of them came from pushes.
func (a *baseAligner) alignPushedChildren(dir meta.Ino, d *pathDiff, ours *File, parents []pushedPath) (allPushed bool) {
	allPushed = true
	for _, child := range d.children {
		var pushes []pushedPath
		for _, p := range parents {
			p.pushed, p.before = p.snapshot.find(p.pushed, child.name), p.base.find(p.before, child.name)
			// Once an update has brought a change of the path, the base is newer than the push. Files in a directory may still be older.
			if SameState(p.before, child.old) || child.old.isDir() && (p.before.isDir() || p.pushed.isDir()) {
				if p.path += "/" + child.name; p.recorded == nil || p.recorded[p.path] {
					pushes = append(pushes, p)
				}
			} else if SameState(p.before, child.new) && !SameState(p.before, p.pushed) {
				a.spentPushes = max(a.spentPushes, p.base.Pin)
			}
		}
		if len(pushes) == 0 || !a.alignPushedPath(Place{dir, child.name}, child, a.in.ours.find(ours, child.name), pushes) {
			allPushed = false
		}
	}
	return allPushed
}

// alignPushedPath reports whether the base now has their file at a place, or lacks the file as theirs does.
func (a *baseAligner) alignPushedPath(at Place, d *pathDiff, ours *File, pushes []pushedPath) bool {
	in, contents := a.in, a.in.options.Contents
	switch {
	case d.old.isDir():
		if allPushed := a.alignPushedChildren(d.old.Ino, d, ours, pushes); !allPushed || d.new.isDir() {
			return false
		}
	case d.new.isDir():
		if slices.ContainsFunc(pushes, func(p pushedPath) bool { return p.pushed.isDir() }) {
			dir := in.base.adoptEmpty(in.theirs, d.new)
			a.set(at, d.old, dir)
			a.alignPushedChildren(dir, d, ours, pushes)
		}
		return false
	case !d.changesState():
		return false
	}
	pushes = slices.DeleteFunc(pushes, func(p pushedPath) bool { return contents.equal(p.snapshot, p.pushed, in.base, d.old) })
	if slices.ContainsFunc(pushes, func(p pushedPath) bool { return contents.equal(p.snapshot, p.pushed, in.theirs, d.new) }) {
		a.set(at, d.old, in.base.adopt(in.theirs, d.new))
		return true
	}
	if len(pushes) > 0 && !d.old.isDir() && contents.equal(in.ours, ours, in.base, d.old) {
		if last := pushes[len(pushes)-1]; !last.pushed.isDir() {
			a.set(at, d.old, in.base.adopt(last.snapshot, last.pushed))
		}
	}
	return false
}
