package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// After the replay, theirs lacks all that the selected changes have created, so the merge would
// remove those files. This file adjusts the sides where the merge would remove or bring back too much.

// keepDirectory gives theirs a directory whose creation is undone, with the directories above it,
// because others use it. It reports false if that is impossible: the name is taken, or theirs
// has the directory's parent inside the directory. below has the directories that the recursion has
// passed on its way up to dir, and so detects such a cycle.
func (r *replayer) keepDirectory(dir meta.Ino, below ...meta.Ino) bool {
	if dir == meta.RootIno || slices.Contains(below, dir) {
		return dir == meta.RootIno
	} else if at := r.theirs.placeOf(dir); at.Dir != 0 {
		return r.keepDirectory(at.Dir, append(below, dir)...)
	}
	at := r.base.placeOf(dir)
	if at.Dir == 0 || r.theirs.at(at) != nil || !r.keepDirectory(at.Dir, append(below, dir)...) || !r.theirs.isReachable(at.Dir, dir) {
		return false
	}
	r.theirs.overlay.put(at, dir)
	return true
}

// keepUsedDirectories keeps the directories that selected changes have made, if others have added or
// changed something in them. For example, A creates /n and /n/a, and B creates /n/b. The undo of A
// then removes only /n/a, instead of reporting a conflict at /n.
func (r *replayer) keepUsedDirectories() {
	for _, number := range slices.Sorted(maps.Keys(r.dirs.inodes)) {
		ours, base := r.inOurs(number), r.base.directory(number)
		if ours == nil || r.theirs.placeOf(number).Dir != 0 || r.base.placeOf(number).Dir == 0 {
			continue
		}
		changedByOthers := func(name string) bool {
			_, movesBack := r.origins[Place{number, name}]
			return !movesBack && !SameState(r.base.find(base, name), r.ours.find(ours, name))
		}
		if slices.ContainsFunc(r.ours.list(ours), changedByOthers) {
			r.keepDirectory(outsideUnits(r.in, r.base, number))
		}
	}
}

// outsideUnits returns number, unless that directory is part of a repository or of a database's data
// directory. Keeping only a part would break such a unit, so it then returns the parent of the outermost unit.
func outsideUnits(in *input, s side, number meta.Ino) meta.Ino {
	for at := number; at != 0; {
		dir := s.directory(at)
		if at = s.placeOf(at).Dir; at != 0 && in.isWhole(s, dir) {
			number = at
		}
	}
	return number
}

// restoreAncestors makes an undo of one path bring back only that path, if a directory above it has
// gone too. For example, A runs "rm -r d", and the undo selects /d/f. The base still has /d with its
// other files, because their removal is not selected, and the change would conflict with our
// missing /d. So both sides lose the other files, and the base loses /d. Theirs then adds /d with just f.
func (r *replayer) restoreAncestors(selected string) {
	dir, ours, path := r.base.root(), r.ours.root(), ""
	names := strings.Split(selected, "/")[1:]
	var gone []Place
	for i := 0; i < len(names)-1; i++ {
		at := Place{dir.Ino, names[i]}
		if dir, ours, path = r.base.at(at), r.ours.find(ours, names[i]), path+"/"+names[i]; !dir.isDir() {
			break
		}
		if ours == nil && r.inOurs(dir.Ino) == nil {
			r.removeOthers(path, dir, names[i+1])
			gone = append(gone, at)
		}
	}
	for _, at := range gone {
		r.base.overlay.put(at, 0)
	}
}

// keepRepositories gives both sides the names by which a git directory is recognized. If a repository
// is newer than the sides' stored version, they have only its changed files. The merge would then
// undo those one by one, and remove objects that the commits of others need.
//
// It visits the directory number of the base, and the changed directories below it. atPath is our file at that path.
func (r *replayer) keepRepositories(number meta.Ino, atPath *File) {
	ours := cmp.Or(r.inOurs(number), atPath)
	if r.ours.isRepository(ours) && r.theirs.placeOf(number).Dir != 0 {
		for _, name := range []string{"HEAD", "config", "objects", "refs", "shallow"} {
			r.keepName(Place{number, name}, r.ours.find(ours, name))
		}
	}
	changed := r.base.overlay.names
	for _, name := range slices.Sorted(maps.Keys(changed[number])) {
		if child := changed[number][name]; len(changed[child]) > 0 && !r.in.store.failed() {
			r.keepRepositories(child, r.ours.find(ours, name))
		}
	}
}

// keepName gives both sides the same file at a place where ours has a file and theirs has none.
func (r *replayer) keepName(at Place, ours *File) {
	if ours == nil || r.theirs.at(at) != nil {
		return
	}
	if r.base.at(at) == nil && (!ours.isDir() || r.dirs.numberOf(ours) == 0) {
		r.addToBase(at, r.ours, ours)
	}
	if f := r.base.at(at); f.isDir() {
		r.keepDirectory(f.Ino)
	} else {
		r.theirs.overlay.put(at, f.number())
	}
}

// keepBlockedRenames leaves a file under its new name if a conflict keeps it from its old name, and
// reports whether there was such a file. For example, A renames /f to /h, and B creates a new /f.
// If B's file wins the conflict at /f, removing /h would lose the renamed file.
func (r *replayer) keepBlockedRenames() (found bool) {
	byPlace := func(a, b Place) int { return cmp.Or(cmp.Compare(a.Dir, b.Dir), cmp.Compare(a.Name, b.Name)) }
	for _, at := range slices.SortedFunc(maps.Keys(r.origins), byPlace) {
		f := r.base.at(at)
		if f == nil || !r.isBlocked(r.origins[at]) {
			continue
		}
		if f.isDir() {
			r.theirs.overlay.put(r.theirs.placeOf(f.Ino), 0)
		}
		if !r.keepDirectory(at.Dir) {
			r.in.store.fail(errs.E("", errs.Exist, fmt.Sprintf("%q can neither return to its old name, nor stay in its directory", at.Name), nil).WithHint("undo other paths first, with --path"))
		}
		if f.isDir() {
			r.theirs.moveDirectory(f.Ino, at)
		} else {
			r.theirs.overlay.put(at, f.Ino)
		}
		found, r.replaced[at] = true, true
		delete(r.origins, at)
	}
	return found
}

// isBlocked reports whether a place in theirs, or a directory above it, has lost a conflict or has no path.
func (r *replayer) isBlocked(at Place) bool {
	for ; at.Dir != 0; at = r.theirs.placeOf(at.Dir) {
		if r.replaced[at] || r.conflicts.overruled[r.theirs.at(at).number()] {
			return true
		} else if at.Dir == meta.RootIno {
			return false
		}
	}
	return true
}
