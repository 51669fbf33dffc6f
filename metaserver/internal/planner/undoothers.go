package planner

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

// This file applies the changes that others have made between the selected ones.
//
// The base simply gets such a change. Theirs lacks the earlier selected changes, so it gets the
// result of a small three-way merge. For example, A changes the line "2" to "a", B changes that
// line to "b", and A then changes it to "c". At A's second change the base has "a", theirs has "2",
// and the drive has "b". The changes from "a" to "2" and from "a" to "b" conflict, so the undo
// reports a conflict, although A was the last to write the line.

// takeOthers gives a place in the base the state f, which is nil or a file of the version from,
// and merges that change into theirs. If f is a directory, takeOthers returns its number, and otherwise 0.
func (r *replayer) takeOthers(path string, at Place, from side, f *File) (number meta.Ino) {
	r.links.note(at, f)
	if f != nil && !r.links.linked[f.Ino] {
		r.followOthers(r.changedAt[f.Ino], at, f)
	}
	old := r.base.at(at)
	if f.isDir() {
		if number = r.dirs.numberOf(f); number == 0 {
			number = r.dirs.assign(from, f, r.predecessor(at, old, f))
		}
	}
	if old != nil && old.Ino == number || number == 0 && SameState(old, f) { // others have changed nothing
		if old != nil {
			r.base.overlay.put(at, old.Ino) // a comparison of the sides descends only into the names in their overlays
		}
		return number
	}
	if f == nil && old.isDir() && from.directory(r.dirs.inodeOf(old.Ino)) == nil && r.restoresInto(old, r.theirs.at(at)) {
		// As in a merge, others have removed only the files that they knew, and theirs keeps the directory for the rest.
		r.removeOthers(path, old, "")
		r.base.overlay.put(at, 0)
		return 0
	}
	if old.isDir() {
		r.displaced = append(r.displaced, old.Ino)
	}
	if number != 0 {
		r.takeOthersDirectory(path, at, old, number)
		return number
	}
	if f != nil {
		f = r.base.file(r.base.adopt(from, f))
	}
	r.mergeOthers(path, at, from, old, f)
	r.base.overlay.put(at, f.number())
	return 0
}

// restoresInto reports whether theirs has a name below a directory of the base that a selected change has removed.
func (r *replayer) restoresInto(base, theirs *File) bool {
	if !base.isDir() || base.Ino != theirs.number() {
		return false
	}
	for name := range r.base.overlay.names[base.Ino] {
		b, t := r.base.find(base, name), r.theirs.find(theirs, name)
		if b == nil && t != nil || r.restoresInto(b, t) {
			return true
		}
	}
	return false
}

// predecessor returns the number of the known directory for which the new directory dir stands, or 0.
// Others have put dir at a place where the base has old.
func (r *replayer) predecessor(at Place, old, dir *File) meta.Ino {
	if sameFile(old, dir) { // an undo or a rollback has brought it back, with another inode
		return old.Ino
	}
	if theirs := r.theirs.at(at); r.inEarlierUndo && theirs.isDir() {
		return theirs.Ino
	}
	if old == nil {
		return r.removedDirectory(at)
	}
	return 0
}

// followOthers repeats a rename by others on both sides, if the file f has selected changes and its
// new name is free. For example, A edits /f, B renames /f to /h, and A edits /h. Both edits are undone in /h.
func (r *replayer) followOthers(from, to Place, f *File) {
	if from.Dir == 0 || from == to {
		return
	}
	old, origin := r.base.at(from), cmp.Or(r.origins[from], from)
	theirs := r.theirs.at(origin)
	onBothSides := sameFile(old, f) && theirs != nil && theirs.id().kind == f.id().kind && (!f.isDir() || sameFile(theirs, f))
	if onBothSides && r.base.at(to) == nil && r.theirs.at(to) == nil && r.keepDirectory(to.Dir) {
		r.base.overlay.put(from, 0)
		r.theirs.overlay.put(origin, 0)
		r.base.overlay.put(to, old.Ino)
		r.theirs.overlay.put(to, theirs.Ino)
		delete(r.origins, from)
	}
}

// isUnchanged reports whether theirs has the same state as the base, and in the case of a directory the same directory.
func isUnchanged(base, theirs *File) bool {
	return SameState(base, theirs) && (!base.isDir() || base.Ino == theirs.Ino)
}

// mergeOthers merges the change from old to others into theirs. others is nil or no directory.
func (r *replayer) mergeOthers(path string, at Place, from side, old, others *File) {
	if r.inEarlierUndo && SameState(r.theirs.at(at), others) { // the earlier undo has done what this one would do
		delete(r.origins, at)
		r.theirs.overlay.put(at, others.number())
		return
	}
	// If a selected change has renamed the file, theirs has it under its old name.
	if origin, renamed := r.origins[at]; renamed && r.theirs.at(at) == nil && r.base.at(origin) == nil && sameFile(r.theirs.at(origin), old) && !old.isDir() {
		at = origin
	}
	v := versions{old, others, r.theirs.at(at)}
	result, ok := others, true
	switch {
	case strings.Contains(path, "/.git/"): // others may have built on the selected changes, so their state stays
	case r.splitsUnit(path, at.Dir, from):
		ok = false
	case !isUnchanged(old, v.theirs):
		result, ok = r.combineOthers(path, v)
	}
	if !ok {
		if r.conflictWithOthers(path, v) {
			return
		}
		result, r.replaced[at] = others, true
	}
	if result != nil && !r.keepDirectory(at.Dir) && r.conflictWithOthers(path, v) {
		return
	}
	r.theirs.overlay.put(at, result.number())
}

// conflictWithOthers records a conflict, at most once for a path, and reports whether the undo wins it.
// v.ours is the file of others.
func (r *replayer) conflictWithOthers(path string, v versions) bool {
	if _, known := r.undoWins[path]; !known {
		// Others keep a cache and an excluded path without a conflict.
		isKept := !r.in.options.choosesSideAround(path) && r.in.caches.isInCache(path) || newExcluder(r.in, "/").leavesOut(path)
		r.undoWins[path] = !isKept && r.conflicts.theirsWins(path, v, "")
	}
	return r.undoWins[path]
}

// splitsUnit reports whether path belongs to a unit, while selected changes have also changed a
// unit in its directory dir. Theirs would then get, for example, an old database with a new journal.
func (r *replayer) splitsUnit(path string, dir meta.Ino, from side) bool {
	inUnit := func(path string) bool { return isInUnit(r.in, from, path) || isInUnit(r.in, r.base, path) }
	return inUnit(path) && slices.ContainsFunc(slices.Sorted(maps.Keys(r.base.overlay.names[dir])), func(name string) bool {
		at := Place{dir, name}
		return !isUnchanged(r.base.at(at), r.theirs.at(at)) && inUnit(path[:strings.LastIndexByte(path, '/')+1]+name)
	})
}

// combineOthers merges the contents and attributes of a file as a merge does, with the file of
// others as v.ours. It adds a combined result to the overlay of theirs. ok is false for a conflict.
func (r *replayer) combineOthers(path string, v versions) (_ *File, ok bool) {
	if v.base.isDir() || v.theirs.isDir() {
		return nil, false
	}
	in := *r.in
	in.ours = r.base // whose numbering has the file of others
	result, ok := (&combiner{in: &in, conflicts: r.conflicts, target: r.ours}).combineOrResolve(path, v)
	if !ok || result == v.ours || result == v.theirs {
		return result, ok
	}
	// The result needs the number of the file that stores its content, since the patch copies the extents from there.
	holder := v.theirs
	if !result.IsUnwritten() && !SameContent(result, v.theirs) {
		holder = v.ours
	}
	if result.AllXattrs != holder.AllXattrs {
		return nil, false
	}
	combined := *holder
	if result.IsUnwritten() {
		combined = *result
	} else {
		combined.Mode, combined.UID, combined.GID = result.Mode, result.UID, result.GID
	}
	combined.Ino = r.base.overlay.number(r.base.ref(holder.Ino))
	r.theirs.overlay.files[combined.Ino] = &combined
	return &combined, true
}

// takeOthersDirectory gives a place, where the base had old, to a directory that others have made or moved there.
func (r *replayer) takeOthersDirectory(path string, at Place, old *File, number meta.Ino) {
	from, theirFrom, theirs := r.base.placeOf(number), r.theirs.placeOf(number), r.theirs.at(at)
	fits := func() bool { return r.keepDirectory(at.Dir) && r.theirs.isReachable(at.Dir, number) }
	switch {
	case theirFrom == at: // a selected change had removed the directory, and others have made it again
	case from.Dir != 0 && theirFrom.Dir == 0: // a selected change has made the directory, so theirs lacks it anywhere
	case from == theirFrom && isUnchanged(old, theirs) && fits():
		r.theirs.moveDirectory(number, at)
	case !r.conflictWithOthers(path, versions{old, r.base.file(number), theirs}) && fits():
		r.replaced[at] = true
		r.theirs.moveDirectory(number, at)
	}
	r.base.moveDirectory(number, at)
}

// removeOthers removes all names but one from a directory of the base, as if others had removed them.
func (r *replayer) removeOthers(path string, dir *File, except string) {
	for _, name := range r.base.list(dir) {
		if name != except {
			r.takeOthers(path+"/"+name, Place{dir.Ino, name}, r.ours, nil)
		}
	}
}

// takeOthersAttributes is takeOthers for the mode, owner and extended attributes of a directory.
func (r *replayer) takeOthersAttributes(path string, number meta.Ino, others *File) {
	old, theirs := r.base.directory(number), r.theirs.directory(number)
	if r.in.store.failed() || SameAttributes(old, others) {
		return
	}
	if SameAttributes(old, theirs) || SameAttributes(theirs, others) || !r.conflictWithOthers(path, versions{old, others, theirs}) {
		r.theirs.overlay.setAttributes(number, theirs, others)
	}
	r.base.overlay.setAttributes(number, old, others)
}
