package tree

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// An undo is a merge. Its base and theirs are overlays of the state before the first selected change.
// The base gets all those changes. Where others have changed the same name in between, both sides
// get their change too. The merge then brings in all else that others have done, as our changes.

// Revert replaces the Base and Theirs of a Merge.
type Revert struct {
	Path  string       // that the changes were selected by; "" is the root
	Root  string       // nothing outside it may change
	Steps []RevertStep // to undo, oldest first
	From  *Space       // instead of Steps: the version from which Path is restored
}

// RevertStep is the changes at Paths from one version to another. Nobody else has changed those paths
// between the two, and no directory above them was renamed except as a part of the step.
type RevertStep struct {
	Before, After Space
	Paths         []string
	// If it is an undo: it has taken back all that is selected before it, or nothing else than that.
	UndoesAll, UndoesPart bool

	isUndo bool // it is an earlier undo, whose result stays
}

// AddUndos takes earlier undos of the same author into account, so that no change is undone twice.
// Those that precede one of redos, which take undos back, do not count.
func (r *Revert) AddUndos(undos, redos []RevertStep) {
	for _, undo := range undos {
		i, selected := slices.BinarySearchFunc(r.Steps, undo, func(a, b RevertStep) int { return cmp.Compare(a.Before.Pin, b.Before.Pin) })
		switch {
		case i == 0 || selected || len(redos) > 0 && redos[len(redos)-1].Before.Pin >= undo.Before.Pin:
		case undo.UndoesAll:
			r.Steps = r.Steps[i:]
		default:
			undo.isUndo = !undo.UndoesPart // otherwise it is undone together with what it has undone
			r.Steps = slices.Insert(r.Steps, i, undo)
		}
	}
}

// namePlace is a name in a directory.
type namePlace struct {
	dir  meta.Ino
	name string
}

// replayer builds the sides of an undo. They give a directory the same number. It keeps its first error.
type replayer struct {
	unitMerger
	numbers map[meta.Ino]meta.Ino // of the directories that are newer than the sides' version, by inode
	inodes  map[meta.Ino]meta.Ino // the reverse
	// origins has the name in theirs of each file and directory that selected changes have renamed, by its name in the base.
	origins map[namePlace]namePlace
	// changedAt has the name in the base of each file that has a selected change, by inode.
	changedAt map[meta.Ino]namePlace
	// replaced has the names of theirs that others have won in a conflict.
	replaced map[namePlace]bool
	// displaced has the directories whose name others have given to something else.
	displaced []meta.Ino
	// earlierConflicts has, by path, whether the undo wins against a change between the selected ones.
	earlierConflicts map[string]bool
	// inUndo is set while the changes of others are those of an earlier undo.
	inUndo bool
}

func (p *MergePlan) planRevert(r *Revert) (*MergePlan, error) {
	u := p.startRevert(r)
	if r.From == nil && u.err == nil {
		u.keepDirectories()
		u.restoreAncestors()
		u.keepRepositories(meta.RootIno, u.directory(u.ours, meta.RootIno))
	}
	for u.err == nil {
		if plan, err := p.planSides(); err != nil || plan.Summary.Stopped(p.options.Prefer) || !u.keepBlockedRenames() {
			return plan, cmp.Or(err, u.err)
		}
	}
	return nil, u.err
}

// checkRoot refuses an undo that follows a file out of the caller's subtree.
func (b *patchBuilder) checkRoot() error {
	if b.revert == nil || b.revert.Root == "" {
		return nil
	} else if outside, err := b.leaves(b.revert.Root); !outside || err != nil {
		return err
	}
	return errs.E("", errs.Access, "others have moved a changed file out of the subtree", nil).WithHint("use access to the whole drive")
}

func (p *MergePlan) startRevert(r *Revert) *replayer {
	start := p.ours.Space
	if len(r.Steps) > 0 {
		start = r.Steps[0].Before
	}
	p.revert, p.base, p.theirs, p.linkPlan = r, start.side(p.ours.raw), start.side(p.ours.raw), newLinkPlan()
	p.theirs.overlay.numbering, p.overruled, p.renamed = p.base.overlay.numbering, map[meta.Ino]bool{}, map[fileID]bool{}
	u := &replayer{
		unitMerger: unitMerger{MergePlan: p}, numbers: map[meta.Ino]meta.Ino{}, inodes: map[meta.Ino]meta.Ino{},
		origins: map[namePlace]namePlace{}, replaced: map[namePlace]bool{}, changedAt: map[meta.Ino]namePlace{}, earlierConflicts: map[string]bool{},
	}
	if r.From != nil {
		u.restore(r.From.side(p.ours.raw), r.Path)
	}
	for i := 0; i < len(r.Steps) && u.err == nil; i++ {
		if step := r.Steps[i]; step.isUndo {
			u.takeUndo(step)
		} else {
			u.replay(step)
		}
	}
	for i, seen := 0, map[meta.Ino]bool{}; i < len(u.displaced); i++ {
		if number := u.displaced[i]; !seen[number] {
			seen[number] = true
			u.findDirectory(u.ours, u.directory(u.ours, cmp.Or(u.inodes[number], number)))
		}
	}
	return u
}

// directory returns nil unless the inode is a directory with a name.
func (u *replayer) directory(s side, ino meta.Ino) *comparedFile {
	f, err := s.file(ino)
	if !errs.Is(err, errs.Stale) {
		u.fail(err)
	}
	if !f.isDir() || f.Nlink == 0 {
		return nil
	}
	return f
}

func (u *replayer) at(s side, p namePlace) *comparedFile {
	return u.find(s, u.directory(s, p.dir), p.name)
}

// changedName is a name of a step. Its directory is an inode of the step's versions.
type changedName struct {
	namePlace
	path          string
	before, after *comparedFile
	number        meta.Ino // of the directory, if it existed before
}

func (u *replayer) changedNames(before, after side, paths []string) (list []*changedName) {
	seen, versions := map[namePlace]bool{}, []*pathCache{newPathCache(before), newPathCache(after)}
	for _, path := range paths {
		i := strings.LastIndexByte(path, '/')
		for _, version := range versions {
			dir, err := version.resolve(path[:max(i, 0)])
			u.fail(err)
			if at := (namePlace{inoOf(dir), path[i+1:]}); i >= 0 && dir.isDir() && !seen[at] {
				seen[at], list = true, append(list, &changedName{namePlace: at, path: path, before: u.at(before, at), after: u.at(after, at)})
			}
		}
	}
	slices.SortStableFunc(list, func(a, b *changedName) int {
		return cmp.Compare(strings.Count(a.path, "/"), strings.Count(b.path, "/"))
	})
	return list
}

// takeUndo gives both sides what others had done before an earlier undo, and then its result.
func (u *replayer) takeUndo(step RevertStep) {
	u.replay(RevertStep{Before: step.Before, After: step.Before, Paths: step.Paths})
	u.inUndo = true
	u.replay(RevertStep{Before: step.After, After: step.After, Paths: step.Paths})
	u.inUndo = false
}

func (u *replayer) replay(step RevertStep) {
	before, after := step.Before.side(u.ours.raw), step.After.side(u.ours.raw)
	if slices.Contains(step.Paths, "") {
		u.takeOthersAttributes("", meta.RootIno, u.directory(before, meta.RootIno))
		u.base.overlay.setAttributes(meta.RootIno, u.directory(u.base, meta.RootIno), u.directory(after, meta.RootIno))
	}
	names, found := u.changedNames(before, after, step.Paths), map[meta.Ino]meta.Ino{}
	for _, n := range names {
		if _, known := found[n.dir]; !known {
			found[n.dir] = u.findDirectory(before, u.directory(before, n.dir))
		}
		if n.number = found[n.dir]; n.number != 0 {
			if dir := u.takeOthers(n.path, namePlace{n.number, n.name}, before, n.before); dir != 0 {
				u.takeOthersAttributes(n.path, dir, n.before)
			}
		}
	}
	departed := map[meta.Ino]namePlace{}
	for _, n := range slices.Backward(names) {
		if n.before == nil || n.after != nil && n.after.Ino == n.before.Ino {
			continue
		}
		at := namePlace{n.number, n.name}
		if dir := u.at(u.base, at); dir.isDir() && u.directory(after, n.before.Ino) == nil {
			u.removeOthers(n.path, dir, "") // it was empty
		}
		u.base.overlay.put(at, 0)
		departed[n.before.Ino] = cmp.Or(u.origins[at], at)
		if n.after == nil {
			delete(u.origins, at)
		}
	}
	for _, n := range names {
		if n.after != nil {
			if n.number == 0 {
				n.number = u.findDirectory(after, u.directory(after, n.dir))
			}
			at := namePlace{n.number, n.name}
			u.addToBase(at, after, n.after)
			if origin, renamed := departed[n.after.Ino]; renamed && origin != at && u.at(u.theirs, origin) != nil {
				u.origins[at], u.renamed[n.after.id()] = origin, true
			}
		}
	}
}

// addToBase applies a selected change.
func (u *replayer) addToBase(at namePlace, from side, f *comparedFile) {
	if !f.isDir() {
		u.changedAt[f.Ino] = at
		u.base.overlay.put(at, u.base.overlay.number(baseFile{from.point(), f.Ino}))
		return
	}
	number := u.numberOf(f)
	if number == 0 {
		number = u.madeAgain(at, f)
	}
	number = u.newDirectory(from, f, number)
	u.place(u.base, at, number)
	u.base.overlay.setAttributes(number, u.directory(u.base, number), f)
}

// madeAgain lets a new directory stand for the one that a selected change has removed there. It returns 0 if there is none.
func (u *replayer) madeAgain(at namePlace, dir *comparedFile) meta.Ino {
	if removed := u.at(u.theirs, at); removed.isDir() && u.placeOf(u.base, removed.Ino).dir == 0 {
		return u.identify(dir, removed.Ino)
	}
	return 0
}

// numberOf returns 0 for a directory that the sides do not know.
func (u *replayer) numberOf(dir *comparedFile) meta.Ino {
	if u.numbers[dir.Ino] == 0 && u.directory(u.base, dir.Ino) != nil {
		return dir.Ino
	}
	return u.numbers[dir.Ino]
}

func (u *replayer) identify(dir *comparedFile, number meta.Ino) meta.Ino {
	u.numbers[dir.Ino], u.inodes[number] = number, dir.Ino
	return number
}

// newDirectory returns the number of an empty copy of a directory, unless that has a number already.
func (u *replayer) newDirectory(from side, dir *comparedFile, number meta.Ino) meta.Ino {
	if number != 0 {
		return number
	}
	return u.identify(dir, u.base.overlay.emptyCopy(baseFile{from.point(), dir.Ino}))
}

// placeOf returns where a side has a directory, or zero.
func (u *replayer) placeOf(s side, number meta.Ino) namePlace {
	at, moved := s.overlay.places[number]
	if !moved && number < firstEarlier && number != meta.RootIno {
		n, err := s.inode(s.v, number)
		u.fail(err)
		if err == nil {
			at.dir = n.Parent
			at.name, err = s.nameIn(n)
			u.fail(err)
		}
	}
	if f := u.at(s, at); f == nil || f.Ino != number {
		return namePlace{}
	}
	return at
}

// place moves a directory of a side. Each has one name and is not inside itself, so that all walks end.
func (u *replayer) place(s side, at namePlace, number meta.Ino) {
	for dir := at.dir; dir != 0; dir = u.placeOf(s, dir).dir {
		if dir == number {
			u.fail(errs.E("", errs.Invalid, fmt.Sprintf("the undo would move the directory %q into itself", at.name), nil).WithHint("limit it with --since or --path"))
			return
		}
	}
	s.overlay.put(u.placeOf(s, number), 0)
	s.overlay.put(at, number)
}

// findDirectory returns the number of a version's directory, or 0 for nil. It first applies what
// others have done to the path.
func (u *replayer) findDirectory(from side, dir *comparedFile) meta.Ino {
	if dir == nil {
		return 0
	}
	path, err := from.directoryPath(from.v, dir.Ino)
	u.fail(err)
	number, f, above := meta.RootIno, u.directory(from, meta.RootIno), ""
	for _, name := range strings.Split(path, "/")[1:] {
		f, above = u.find(from, f, name), above+"/"+name
		number = u.takeOthers(above, namePlace{number, name}, from, f)
	}
	return number
}
