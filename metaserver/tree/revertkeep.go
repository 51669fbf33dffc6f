package tree

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/meta"
)

// This file keeps what an undo would remove, although it is still needed.

// keepDirectories keeps the new directories in which others have done something.
func (u *replayer) keepDirectories() {
	for _, number := range slices.Sorted(maps.Keys(u.inodes)) {
		ours, base := u.directory(u.ours, u.inodes[number]), u.directory(u.base, number)
		if ours == nil || u.placeOf(u.theirs, number).dir != 0 || u.placeOf(u.base, number).dir == 0 {
			continue
		}
		for _, name := range u.names(u.ours, ours) {
			if _, movesBack := u.origins[namePlace{number, name}]; !movesBack && !sameState(u.find(u.base, base, name), u.find(u.ours, ours, name)) {
				u.keep(u.outsideUnits(number))
				break
			}
		}
	}
}

// keepRepositories gives the sides what identifies a git directory that they have only in part, because it
// is newer than their version. Its files would otherwise be undone one by one, with objects that others need.
// It visits the changed directories of the base. atPath is what we have in the place of number.
func (u *replayer) keepRepositories(number meta.Ino, atPath *comparedFile) {
	ours := cmp.Or(u.directory(u.ours, cmp.Or(u.inodes[number], number)), atPath)
	if gitmerge.IsRepository(u.has(u.ours, ours)) && u.placeOf(u.theirs, number).dir != 0 {
		for _, name := range []string{"HEAD", "config", "objects", "refs", "shallow"} {
			u.keepName(namePlace{number, name}, u.find(u.ours, ours, name))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(u.base.overlay.names[number])) {
		if child := u.base.overlay.names[number][name]; len(u.base.overlay.names[child]) > 0 && u.err == nil {
			u.keepRepositories(child, u.find(u.ours, ours, name))
		}
	}
}

// keepName makes a name that we have, and theirs lacks, the same on both sides.
func (u *replayer) keepName(at namePlace, ours *comparedFile) {
	if ours == nil || u.at(u.theirs, at) != nil {
		return
	}
	if u.at(u.base, at) == nil && (!ours.isDir() || u.numberOf(ours) == 0) {
		u.addToBase(at, u.ours, ours)
	}
	if f := u.at(u.base, at); f.isDir() {
		u.keep(f.Ino)
	} else {
		u.theirs.overlay.put(at, inoOf(f))
	}
}

// restoreAncestors brings back only the selected path, if a directory above it has gone too.
func (u *replayer) restoreAncestors() {
	dir, ours, path := u.directory(u.base, meta.RootIno), u.directory(u.ours, meta.RootIno), ""
	names := strings.Split(u.revert.Path, "/")[1:]
	var gone []namePlace
	for i := 0; i < len(names)-1 && u.err == nil; i++ {
		at := namePlace{dir.Ino, names[i]}
		if dir, ours, path = u.at(u.base, at), u.find(u.ours, ours, names[i]), path+"/"+names[i]; !dir.isDir() {
			break
		}
		if ours == nil && u.directory(u.ours, cmp.Or(u.inodes[dir.Ino], dir.Ino)) == nil {
			u.removeOthers(path, dir, names[i+1])
			gone = append(gone, at)
		}
	}
	for _, at := range gone {
		u.base.overlay.put(at, 0)
	}
}

// outsideUnits returns a directory of the base or, if that is in a repository or database, the one that contains all of that.
func (u *replayer) outsideUnits(number meta.Ino) meta.Ino {
	filter := changeFilter{unitMerger: u.unitMerger}
	for at := number; at != 0; {
		dir := u.directory(u.base, at)
		if at = u.placeOf(u.base, at).dir; at != 0 && filter.isWhole(versions{base: dir}) {
			number = at
		}
	}
	u.fail(filter.err)
	return number
}

// keepBlockedRenames leaves a file under its new name if a conflict keeps it from its old one. It reports whether there was any.
func (u *replayer) keepBlockedRenames() (found bool) {
	byPlace := func(a, b namePlace) int { return cmp.Or(cmp.Compare(a.dir, b.dir), cmp.Compare(a.name, b.name)) }
	for _, at := range slices.SortedFunc(maps.Keys(u.origins), byPlace) {
		origin, f := u.origins[at], u.at(u.base, at)
		if f == nil || !u.isBlocked(origin) {
			continue
		}
		if f.isDir() {
			u.theirs.overlay.put(u.placeOf(u.theirs, f.Ino), 0)
		}
		if !u.keep(at.dir) {
			u.fail(errs.E("", errs.Exist, fmt.Sprintf("%q can neither return to its old name, nor stay in its directory", at.name), nil).WithHint("undo other paths first, with --path"))
		}
		if f.isDir() {
			u.place(u.theirs, at, f.Ino)
		} else {
			u.theirs.overlay.put(at, f.Ino)
		}
		found, u.replaced[at] = true, true
		delete(u.origins, at)
	}
	return found && u.err == nil
}

// isBlocked reports whether a name of theirs, or a directory above it, has lost a conflict.
func (u *replayer) isBlocked(at namePlace) bool {
	for ; at.dir != 0; at = u.placeOf(u.theirs, at.dir) {
		if u.replaced[at] || u.overruled[inoOf(u.at(u.theirs, at))] {
			return true
		} else if at.dir == meta.RootIno {
			return false
		}
	}
	return true
}
