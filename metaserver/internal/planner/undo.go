package planner

import (
	"cmp"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// An undo takes back selected changes, such as those of one author, and keeps the changes of
// everybody else, who are called "others" here.
//
// It is a merge, like git revert. The base is a past that has the selected changes, theirs is
// the same past without them, and ours is the drive as it is now. No stored version is such a
// past, because the authors worked at the same time. So a replay builds both sides as overlays
// on the version before the first selected change:
//
//   - A selected change goes into the base only.
//   - Before it applies a selected change, the replay checks whether the name still has the state
//     that it has in the base. If not, others have changed the name in between. Their change goes
//     into the base, and is merged into theirs (undoothers.go).
//
// Whatever else others have done is a difference between the base and ours, which the merge keeps.
//
// For example, a file has the lines 1 2 3. A adds a line, B adds a line, A adds another, and C adds
// the last. The undo selects the changes of A:
//
//	                drive            base             theirs
//	at the start    1 2 3            1 2 3            1 2 3
//	A adds a        a 1 2 3          a 1 2 3          1 2 3
//	B adds b        a 1 2 3 b        a 1 2 3 b        1 2 3 b
//	A adds c        a 1 c 2 3 b      a 1 c 2 3 b      1 2 3 b
//	C adds d        a 1 c 2 3 b d    (not replayed)
//
// The merge then removes a and c from ours, and leaves 1 2 3 b d.

// Undo selects what an undo takes back, or what a restore brings back.
type Undo struct {
	Path  string        // the path by which the changes were selected, or that is restored; "" is the root
	Root  string        // the caller's subtree, outside which the replay looks at no name
	Steps []Step        // oldest first
	From  *layers.Point // for a restore, instead of Steps: the version from which Path is taken
	// IsRestore is set if Steps has the changes of all authors. As with From, a git repository then keeps its later commits under new names.
	IsRestore bool
}

// Step is the selected changes between two versions. Between the two, nobody else has changed
// any of Paths, and no directory above them was renamed, except as a part of the step.
type Step struct {
	Before, After layers.Point
	Paths         []string
	// Written has the files whose contents or attributes the selected changes may have changed, under whichever name.
	// It is sorted. With IsMerge it is empty, because a merge is the only change between its versions.
	Written []meta.Ino
	IsMerge bool
	// EarlierUndo is set if the step is not selected, but is an earlier undo of some of the selected
	// changes. Its result goes into both sides, so that these changes are not taken back twice.
	EarlierUndo bool
}

// planUndo builds the sides of an undo or a restore, and merges them.
func planUndo(u *Undo, ours side, options Options) (*Plan, error) {
	r := replay(u, ours, options)
	if u.From == nil {
		r.links.finish()
		r.keepUsedDirectories()
		r.restoreAncestors(u.Path)
		r.keepRepositories(meta.RootIno, ours.root())
	}
	for {
		// Only a plan shows which renames a conflict blocks. Each round cancels at least one rename, so the loop ends.
		plan, err := planSides(r.in, r.conflicts)
		if err != nil || plan.Summary.Stopped(options.Prefer) || !r.keepBlockedRenames() {
			return plan, ours.store.err
		}
	}
}

// replayer builds the base and theirs of an undo.
type replayer struct {
	in                 *input // the result, for the stages of the merge
	base, ours, theirs side   // those of in
	conflicts          *conflictLog
	dirs               *dirNumbers
	links              *linkReplayer

	// origins has the selected renames: the file's place in theirs, by its place in the base.
	origins map[Place]Place
	// changedAt has the place in the base of each file with a selected change, by inode. It omits directories.
	changedAt map[meta.Ino]Place
	// replaced has the places in theirs that others have won in a conflict.
	replaced map[Place]bool
	// displaced has the directories whose name others have removed, or given to another file.
	displaced []meta.Ino
	// undoWins has, by path, the outcome of each conflict with a change that others made between the selected ones.
	undoWins map[string]bool
	// inEarlierUndo is set while the changes of others are the result of a Step with EarlierUndo.
	inEarlierUndo bool
}

// replay builds the base and theirs for the drive ours.
func replay(u *Undo, ours side, options Options) *replayer {
	st, start := ours.store, ours.Point
	if len(u.Steps) > 0 {
		start = u.Steps[0].Before
	}
	in := &input{store: st, base: st.side(start), ours: ours, theirs: st.side(start), options: options, undo: u, undoneRenames: map[fileID]bool{}}
	in.theirs.overlay.numbering = in.base.overlay.numbering
	if u.From != nil {
		in.theirs = restore(in, st.side(*u.From), u.Path)
	}
	in.caches, in.excludedFromRemoval = newCacheFinder(in), map[string]bool{}
	r := &replayer{
		in: in, base: in.base, ours: ours, theirs: in.theirs, conflicts: newConflictLog(&in.options), dirs: newDirNumbers(in.base),
		origins: map[Place]Place{}, changedAt: map[meta.Ino]Place{}, replaced: map[Place]bool{}, undoWins: map[string]bool{},
	}
	r.links = newLinkReplayer(r)
	for _, step := range u.Steps {
		before, after := st.side(step.Before), st.side(step.After)
		if !step.EarlierUndo {
			r.replayStep(before, after, step)
			continue
		}
		// A step from a version to itself selects nothing, and only takes in the changes of others up to that version.
		r.replayStep(before, before, step)
		r.inEarlierUndo = true
		r.replayStep(after, after, step)
		r.inEarlierUndo = false
	}
	// A displaced directory may still exist under another name. Both sides get that name, so that
	// the selected changes inside the directory are undone there. This can displace further directories.
	for i, seen := 0, map[meta.Ino]bool{}; i < len(r.displaced); i++ {
		if number := r.displaced[i]; !seen[number] {
			seen[number] = true
			r.findDirectory(ours, r.inOurs(number))
		}
	}
	return r
}

// inOurs returns our version of a directory of the sides, or nil if ours no longer has it.
func (r *replayer) inOurs(number meta.Ino) *File {
	return r.ours.directory(r.dirs.inodeOf(number))
}

// changedName is a name that a step changes.
type changedName struct {
	stored        Place // its directory is an inode of the step's versions
	at            Place // the same place on the sides; Dir is 0 until the directory is known
	path          string
	before, after *File
}

// changedNames resolves the paths of a step in both of its versions. Directories precede the names inside them.
func changedNames(before, after side, paths []string) (list []*changedName) {
	seen, versions := map[Place]bool{}, []*pathCache{newPathCache(before), newPathCache(after)}
	for _, path := range paths {
		i := strings.LastIndexByte(path, '/')
		for _, version := range versions {
			dir := version.resolve(path[:max(i, 0)])
			if at := (Place{dir.number(), path[i+1:]}); i >= 0 && dir.isDir() && !seen[at] {
				seen[at], list = true, append(list, &changedName{at, Place{Name: at.Name}, path, before.at(at), after.at(at)})
			}
		}
	}
	slices.SortStableFunc(list, func(a, b *changedName) int {
		return cmp.Compare(strings.Count(a.path, "/"), strings.Count(b.path, "/"))
	})
	return list
}

// replayStep brings the paths of a step up to the version before on both sides, and then up to the version after in the base.
func (r *replayer) replayStep(before, after side, step Step) {
	if slices.Contains(step.Paths, "") { // the root has no name, only attributes
		r.takeOthersAttributes("", meta.RootIno, before.root())
		r.base.overlay.setAttributes(meta.RootIno, r.base.root(), after.root())
	}
	names, numbers := changedNames(before, after, step.Paths), map[meta.Ino]meta.Ino{}
	linked := r.links.beginStep(before, after, names, step)
	for _, n := range names {
		if _, known := numbers[n.stored.Dir]; !known {
			numbers[n.stored.Dir] = r.findDirectory(before, before.directory(n.stored.Dir))
		}
		if n.at.Dir = numbers[n.stored.Dir]; n.at.Dir != 0 {
			if dir := r.takeOthers(n.path, n.at, before, n.before); dir != 0 {
				r.takeOthersAttributes(n.path, dir, n.before)
			}
		}
	}
	departed := r.removeFromBase(names, after)
	for _, n := range names {
		if n.after == nil {
			continue
		}
		if n.at.Dir == 0 { // the step has made the directory
			n.at.Dir = r.findDirectory(after, after.directory(n.stored.Dir))
		}
		r.addToBase(n.at, after, n.after)
		if origin, renamed := departed[n.after.Ino]; renamed && origin != n.at && r.theirs.at(origin) != nil {
			r.origins[n.at], r.in.undoneRenames[n.after.id()] = origin, true
		}
	}
	r.links.endStep(before, after, linked, step)
}

// removeFromBase removes the names that a step has taken from their files, deepest first.
// It returns the place in theirs of each such file, by inode, in case the step has only renamed it.
func (r *replayer) removeFromBase(names []*changedName, after side) map[meta.Ino]Place {
	departed := map[meta.Ino]Place{}
	for _, n := range slices.Backward(names) {
		if n.before == nil || n.after.number() == n.before.Ino {
			continue
		}
		if dir := r.base.at(n.at); dir.isDir() && after.directory(n.before.Ino) == nil {
			r.removeOthers(n.path, dir, "") // a removed directory was empty, so others had removed the rest
		}
		r.base.overlay.put(n.at, 0)
		departed[n.before.Ino] = cmp.Or(r.origins[n.at], n.at)
		if n.after == nil {
			delete(r.origins, n.at)
		}
	}
	return departed
}

// addToBase gives a place in the base to the file f of the version from. A directory brings none of its entries.
func (r *replayer) addToBase(at Place, from side, f *File) {
	if !f.isDir() {
		r.changedAt[f.Ino] = at
		r.links.note(at, f)
		r.base.overlay.put(at, r.base.adopt(from, f))
		return
	}
	number := r.dirs.numberOf(f)
	if number == 0 {
		number = r.dirs.assign(from, f, r.removedDirectory(at))
	}
	r.base.moveDirectory(number, at)
	r.base.overlay.setAttributes(number, r.base.directory(number), f)
}

// removedDirectory returns the number of the directory that a selected change has removed from a
// place, or 0. A directory that is made there later counts as the same one, so that the undo of
// "rm -r d" puts the old files into the d that somebody has made since.
func (r *replayer) removedDirectory(at Place) meta.Ino {
	if removed := r.theirs.at(at); removed.isDir() && r.base.placeOf(removed.Ino).Dir == 0 {
		return removed.Ino
	}
	return 0
}

// findDirectory returns the number on the sides of a directory of the version from, or 0 for nil.
// It first takes in the changes of others along the directory's path, so that the base has it at that path.
func (r *replayer) findDirectory(from side, dir *File) meta.Ino {
	if dir == nil {
		return 0
	}
	path, err := from.version.DirPath(dir.Ino)
	from.store.fail(err)
	number, f, above := meta.RootIno, from.root(), ""
	for _, name := range strings.Split(path, "/")[1:] {
		f, above = from.find(f, name), above+"/"+name
		number = r.takeOthers(above, Place{number, name}, from, f)
	}
	return number
}
