package tree

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

// This file applies to both sides of an undo what others have done between the selected changes.

// takeOthers makes a name of the base stand for f, which is nil or a file of from, and merges that
// change into theirs. It returns the number of a directory.
func (u *replayer) takeOthers(path string, at namePlace, from side, f *comparedFile) (number meta.Ino) {
	if f != nil && !f.isLinked() {
		u.followOthers(u.changedAt[f.Ino], at, f)
	}
	old := u.at(u.base, at)
	if f.isDir() {
		if number = u.numberOf(f); number == 0 && sameFile(old, f) { // an undo or rollback has brought it back
			number = u.identify(f, old.Ino)
		} else if theirs := u.at(u.theirs, at); number == 0 && u.inUndo && theirs.isDir() {
			number = u.identify(f, theirs.Ino)
		} else if number == 0 && old == nil {
			number = u.madeAgain(at, f)
		}
		number = u.newDirectory(from, f, number)
	}
	if old != nil && old.Ino == number || number == 0 && sameState(old, f) {
		if old != nil {
			u.base.overlay.put(at, old.Ino) // a comparison descends only into the names of the overlays
		}
		return number
	}
	if old.isDir() {
		u.displaced = append(u.displaced, old.Ino)
	}
	if number != 0 {
		u.moveDirectory(path, at, old, number)
		return number
	}
	if f != nil {
		f = u.fileOf(u.base.overlay.number(baseFile{from.point(), f.Ino}))
	}
	u.mergeOthers(path, at, from, old, f)
	u.base.overlay.put(at, inoOf(f))
	return 0
}

// followOthers moves a file with selected changes to the free name that others have given it.
func (u *replayer) followOthers(from, to namePlace, f *comparedFile) {
	if from.dir == 0 || from == to {
		return
	}
	old, origin := u.at(u.base, from), cmp.Or(u.origins[from], from)
	theirs := u.at(u.theirs, origin)
	if sameFile(old, f) && theirs != nil && theirs.id().kind == f.id().kind && (!f.isDir() || sameFile(theirs, f)) && u.at(u.base, to) == nil && u.at(u.theirs, to) == nil && u.keep(to.dir) {
		u.base.overlay.put(from, 0)
		u.theirs.overlay.put(origin, 0)
		u.base.overlay.put(to, old.Ino)
		u.theirs.overlay.put(to, theirs.Ino)
		delete(u.origins, from)
	}
}

func inoOf(f *comparedFile) meta.Ino {
	if f == nil {
		return 0
	}
	return f.Ino
}

func (u *replayer) fileOf(number meta.Ino) *comparedFile {
	f, err := u.base.file(number)
	u.fail(err)
	return f
}

// isUnchanged reports whether theirs has the same file or directory as the base.
func isUnchanged(base, theirs *comparedFile) bool {
	return sameState(base, theirs) && (!base.isDir() || base.Ino == theirs.Ino)
}

// mergeOthers gives theirs the change from old to f.
func (u *replayer) mergeOthers(path string, at namePlace, from side, old, f *comparedFile) {
	if u.inUndo && sameState(u.at(u.theirs, at), f) {
		delete(u.origins, at)
		u.theirs.overlay.put(at, inoOf(f))
		return
	}
	if origin, renamed := u.origins[at]; renamed && u.at(u.theirs, at) == nil && u.at(u.base, origin) == nil && sameFile(u.at(u.theirs, origin), old) && !old.isDir() {
		at = origin
	}
	theirs := u.at(u.theirs, at)
	result, ok := f, true
	switch {
	case strings.Contains(path, "/.git/"): // what others have built on stays
	case u.splitsUnit(path, at.dir, from):
		ok = false
	case !isUnchanged(old, theirs):
		result, ok = u.combineOthers(old, theirs, f)
	}
	if !ok {
		if u.othersConflict(path, old, theirs, f) {
			return
		}
		result, u.replaced[at] = f, true
	}
	if result != nil && !u.keep(at.dir) && u.othersConflict(path, old, theirs, f) {
		return
	}
	u.theirs.overlay.put(at, inoOf(result))
}

// othersConflict reports whether the undo wins.
func (u *replayer) othersConflict(path string, old, theirs, others *comparedFile) bool {
	if wins, known := u.earlierConflicts[path]; known {
		return wins
	}
	u.earlierConflicts[path] = u.conflict(path, &pathDiff{old: old, new: theirs}, others)
	clear(u.conflicted) // those numbers are not ours
	return u.earlierConflicts[path]
}

// splitsUnit reports whether path belongs to a unit, and the sides differ in a unit of its directory.
func (u *replayer) splitsUnit(path string, dir meta.Ino, from side) bool {
	inUnit := func(path string) bool {
		inBase, baseErr := u.isInUnit(u.base, path)
		inFrom, err := u.isInUnit(from, path)
		u.fail(cmp.Or(baseErr, err))
		return inBase || inFrom
	}
	if !inUnit(path) {
		return false
	}
	return slices.ContainsFunc(slices.Sorted(maps.Keys(u.base.overlay.names[dir])), func(name string) bool {
		at := namePlace{dir, name}
		return !isUnchanged(u.at(u.base, at), u.at(u.theirs, at)) && inUnit(path[:strings.LastIndexByte(path, '/')+1]+name)
	})
}

// combineOthers merges by the rules for contents, with others as our side.
func (u *replayer) combineOthers(old, theirs, others *comparedFile) (*comparedFile, bool) {
	if old.isDir() || theirs.isDir() {
		return others, false
	}
	p := &MergePlan{base: u.base, ours: u.base, theirs: u.theirs, options: u.options, revert: u.revert, renamed: u.renamed}
	result, ok, err := p.combine(old, others, theirs)
	u.fail(err)
	if !ok || result == others || result == theirs {
		return result, ok
	}
	holder := theirs // of the content
	if result.Written != unwritten && !sameContent(&result.inode, &theirs.inode) {
		holder = others
	}
	combined := *holder
	if result.Written == unwritten {
		combined = *result
	} else {
		combined.Mode, combined.UID, combined.GID = result.Mode, result.UID, result.GID
	}
	if result.xattrs != holder.xattrs {
		return others, false
	}
	combined.Ino = u.base.overlay.number(u.base.stored(holder.Ino))
	u.theirs.overlay.files[combined.Ino] = &combined
	return &combined, true
}

// moveDirectory gives a name, which stood for old, to a directory that others have made or moved there.
func (u *replayer) moveDirectory(path string, at namePlace, old *comparedFile, number meta.Ino) {
	from, theirFrom, theirs := u.placeOf(u.base, number), u.placeOf(u.theirs, number), u.at(u.theirs, at)
	// Theirs has it there already if it was made again, and lacks it if its creation is undone.
	selected := theirFrom == at || from.dir != 0 && theirFrom.dir == 0
	clean := !selected && from == theirFrom && isUnchanged(old, theirs) && u.keep(at.dir) && u.isReachable(at.dir, number)
	if !selected && (clean || !u.othersConflict(path, old, theirs, u.fileOf(number)) && u.keep(at.dir) && u.isReachable(at.dir, number)) {
		u.replaced[at] = u.replaced[at] || !clean
		u.place(u.theirs, at, number)
	}
	u.place(u.base, at, number)
}

// isReachable reports whether theirs has a path to a directory that does not lead through another one.
func (u *replayer) isReachable(dir, avoid meta.Ino) bool {
	for dir != meta.RootIno && dir != 0 && dir != avoid {
		dir = u.placeOf(u.theirs, dir).dir
	}
	return dir == meta.RootIno
}

// keep gives theirs a directory whose creation is undone, because others use it. It reports false if its name is taken,
// or if its parent in the base is inside it in theirs. below has the directories that wait for it.
func (u *replayer) keep(dir meta.Ino, below ...meta.Ino) bool {
	if dir == meta.RootIno || slices.Contains(below, dir) {
		return dir == meta.RootIno
	} else if at := u.placeOf(u.theirs, dir); at.dir != 0 {
		return u.keep(at.dir, append(below, dir)...)
	}
	at := u.placeOf(u.base, dir)
	if at.dir == 0 || u.at(u.theirs, at) != nil || !u.keep(at.dir, append(below, dir)...) || !u.isReachable(at.dir, dir) {
		return false
	}
	u.theirs.overlay.put(at, dir)
	return true
}

// removeOthers removes what a directory of the base still has, except for one name.
func (u *replayer) removeOthers(path string, dir *comparedFile, except string) {
	for _, name := range u.names(u.base, dir) {
		if name != except {
			u.takeOthers(path+"/"+name, namePlace{dir.Ino, name}, u.ours, nil)
		}
	}
}

// takeOthersAttributes is takeOthers for the attributes of a directory.
func (u *replayer) takeOthersAttributes(path string, number meta.Ino, others *comparedFile) {
	old, theirs := u.directory(u.base, number), u.directory(u.theirs, number)
	if u.err != nil || sameAttributes(old, others) {
		return
	}
	if sameAttributes(old, theirs) || sameAttributes(theirs, others) || !u.othersConflict(path, old, theirs, others) {
		u.theirs.overlay.setAttributes(number, theirs, others)
	}
	u.base.overlay.setAttributes(number, old, others)
}
