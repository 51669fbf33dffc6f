package planner

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

// The replay goes name by name, but a change of contents or attributes shows under all names of a file.
// This file keeps an invariant for the files with hard links: on each side, all names of an inode have the same
// number, and so the same state. For example, /a and /b are one file, and the undo selects the changes of A:
//
//	                 base         theirs
//	at the start     a, b = 1     a, b = 1
//	A removes /b     a = 1        a, b = 1
//	B writes 2       a = 2        a, b = 2
//	A writes 3       a = 3        a, b = 2
//	B links /c       a, c = 3     a, b, c = 2

// linkReplayer is the part of a replayer for those files. It knows files by their stored inode numbers.
type linkReplayer struct {
	*replayer
	linked map[meta.Ino]bool    // the files that have had several names
	places map[meta.Ino][]Place // where either side may have each file, also one that gets its second name later
	hidden map[meta.Ino]uint32  // how many names a file has outside Undo.Root
	noted  map[fileName]bool    // the contents of places
	// copies has the new inode of each file that was removed, and that an undo or a rollback has brought back.
	copies map[meta.Ino]meta.Ino
}

type fileName struct {
	ino meta.Ino
	at  Place
}

func newLinkReplayer(r *replayer) *linkReplayer {
	return &linkReplayer{r, map[meta.Ino]bool{}, map[meta.Ino][]Place{}, map[meta.Ino]uint32{}, map[fileName]bool{}, map[meta.Ino]meta.Ino{}}
}

// note remembers a name of a stored file, which may be nil.
func (l *linkReplayer) note(at Place, f *File) {
	if f != nil && !f.IsDir() && !l.noted[fileName{f.Ino, at}] {
		l.places[f.Ino], l.noted[fileName{f.Ino, at}] = append(l.places[f.Ino], at), true
	}
}

// inodeAt returns the newest inode of the file that a side has at a place, or 0.
func (l *linkReplayer) inodeAt(s side, at Place) meta.Ino {
	ino := s.ref(s.at(at).number()).Ino
	for l.copies[ino] != 0 {
		ino = l.copies[ino]
	}
	return ino
}

// storedAt returns the file that a stored version has at a place of the sides, or nil.
func (l *linkReplayer) storedAt(version side, at Place) *File {
	return version.at(Place{l.dirs.inodeOf(at.Dir), at.Name})
}

// followCopy lets the file f of the version from stand for the base's file at a place, if f is that file with a new inode.
func (l *linkReplayer) followCopy(from side, at Place, f *File) {
	if old := l.inodeAt(l.base, at); sameFile(l.base.at(at), f) && old != f.Ino && l.copies[f.Ino] == 0 && from.namedFile(old) == nil {
		l.copies[old], l.linked[f.Ino] = f.Ino, true
		for _, other := range l.places[old] {
			l.note(other, f)
		}
	}
}

func (l *linkReplayer) namesOn(s side, ino meta.Ino) []Place {
	return slices.DeleteFunc(slices.Clone(l.places[ino]), func(at Place) bool { return l.inodeAt(s, at) != ino })
}

// stateOn returns nil if the side has no name for the file.
func (l *linkReplayer) stateOn(s side, ino meta.Ino) *File {
	if names := l.namesOn(s, ino); len(names) > 0 {
		return s.at(names[0])
	}
	return nil
}

// setState gives a number to all names that a file has on a side.
func (l *linkReplayer) setState(s side, ino, number meta.Ino) {
	for _, at := range l.namesOn(s, ino) {
		s.overlay.put(at, number)
	}
}

// namedFile returns nil if a stored version lacks the inode, or has it as an orphan.
func (s side) namedFile(ino meta.Ino) *File {
	if f := s.fileIfExists(ino); f != nil && f.Nlink > 0 {
		return f
	}
	return nil
}

// beginStep returns the files with hard links that a step concerns, and brings them up to the version before.
func (l *linkReplayer) beginStep(before, after side, names []*changedName, step Step) (files []meta.Ino) {
	isNamed := map[meta.Ino]bool{}
	for _, n := range names {
		if n.before != nil && n.before.Original != 0 && len(l.linked) > 0 {
			if at := (Place{l.findDirectory(before, before.directory(n.stored.Dir)), n.stored.Name}); l.linked[l.inodeAt(l.base, at)] {
				l.followCopy(before, at, n.before)
			}
		}
		for _, f := range []*File{n.before, n.after} {
			isNamed[f.number()] = true
			if f.IsLinked() || l.linked[f.number()] {
				files = append(files, f.Ino)
			}
		}
	}
	for _, ino := range step.Written {
		if !isNamed[ino] && before.namedFile(ino) != nil { // it was written under a name that it had only during the step
			files = append(files, ino)
		}
	}
	slices.Sort(files)
	files = slices.Compact(files)
	l.takeFiles(before, files)
	return files
}

// endStep gives the files their state after the selected changes in the base. Any other change is taken in later, as a change of others.
func (l *linkReplayer) endStep(before, after side, files []meta.Ino, step Step) {
	for _, ino := range files {
		_, isWritten := slices.BinarySearch(step.Written, ino)
		from := before
		if isWritten || step.IsMerge || before.namedFile(ino) == nil {
			from = after
		}
		if f := from.namedFile(ino); f != nil {
			l.setState(l.base, ino, l.base.adopt(from, f))
		}
	}
}

// linkedName is a name of a file in a stored version, with its place on the sides.
type linkedName struct {
	path string
	at   Place
}

// takeFiles is takeOthers for all names that some files have in the version from.
func (l *linkReplayer) takeFiles(from side, files []meta.Ino) {
	paths := newPathCache(from)
	for _, ino := range files {
		l.linked[ino] = true
		f := from.namedFile(ino)
		if f == nil {
			continue
		}
		var names []linkedName
		for _, path := range sortedNames(paths.pathsOf(ino)) {
			i := strings.LastIndexByte(path, '/')
			if Within(path, l.in.undo.Root) {
				at := Place{l.findDirectory(from, paths.resolve(path[:i])), path[i+1:]}
				l.note(at, f)
				l.followCopy(from, at, f)
				names = append(names, linkedName{path, at})
			}
		}
		l.hidden[ino] = f.Nlink - uint32(len(names))
		if len(names) > 0 {
			l.takeNames(from, ino, names)
			l.takeState(from, f, names)
		}
	}
}

// takeNames adds and removes the names that others have added and removed. Each side keeps its own state of the file.
func (l *linkReplayer) takeNames(from side, ino meta.Ino, names []linkedName) {
	base, theirs := l.stateOn(l.base, ino), l.stateOn(l.theirs, ino)
	if base == nil || theirs == nil {
		return
	}
	for _, at := range l.namesOn(l.base, ino) {
		if l.inodeAt(l.theirs, at) == ino && l.storedAt(from, at) == nil {
			l.base.overlay.put(at, 0)
			l.theirs.overlay.put(at, 0)
		}
	}
	for _, n := range names {
		if old := l.base.at(n.at); !old.isDir() && l.inodeAt(l.base, n.at) != ino && isUnchanged(old, l.theirs.at(n.at)) && l.keepDirectory(n.at.Dir) {
			l.base.overlay.put(n.at, base.Ino)
			l.theirs.overlay.put(n.at, theirs.Ino)
		}
	}
}

// takeState gives the state f to the base, and also to theirs unless a selected change of the file's state prevents that.
func (l *linkReplayer) takeState(from side, f *File, names []linkedName) {
	number := l.base.adopt(from, f)
	base, theirs := l.stateOn(l.base, f.Ino), l.stateOn(l.theirs, f.Ino)
	if base != nil && theirs != nil {
		l.setState(l.theirs, f.Ino, l.mergeState(from, names, versions{base, l.base.file(number), theirs}).Ino)
		l.setState(l.base, f.Ino, number)
	}
	for _, n := range names {
		l.takeOthers(n.path, n.at, from, f)
		// takeOthers leaves another file in place if it has the same state.
		if old := l.base.at(n.at); old.number() == l.theirs.at(n.at).number() {
			l.theirs.overlay.put(n.at, number)
		}
		l.base.overlay.put(n.at, number)
	}
	if merged := l.stateOn(l.theirs, f.Ino); merged != nil {
		l.setState(l.theirs, f.Ino, merged.Ino)
	}
}

// mergeState returns the state for theirs, after others have changed the file from v.base to v.ours.
func (l *linkReplayer) mergeState(from side, names []linkedName, v versions) *File {
	// The file has one conflict, which the user may resolve under any of its names.
	path := names[max(0, slices.IndexFunc(names, func(n linkedName) bool { return l.conflicts.sideNamedFor(n.path) != "" }))].path
	switch {
	case SameState(v.base, v.ours) && !SameState(v.base, v.theirs):
		return v.theirs
	case SameState(v.base, v.ours):
		return v.ours
	case slices.ContainsFunc(names, func(n linkedName) bool { return l.splitsUnit(n.path, n.at.Dir, from) }):
	case SameState(v.base, v.theirs):
		return v.ours
	default:
		others, theirs := *v.ours, *v.theirs
		others.Nlink, theirs.Nlink = 1, 1 // the result is for all names, so the lines can be merged
		if result, ok := l.combineOthers(path, versions{v.base, &others, &theirs}); ok {
			return result
		}
	}
	if l.conflictWithOthers(path, v) {
		return v.theirs
	}
	return v.ours
}

// finish takes in what others have done to the files after the last step, and gives each file the link count of its side.
func (l *linkReplayer) finish() {
	paths := newPathCache(l.ours) // by path, because the directories may be copies too
	for _, ino := range slices.Sorted(maps.Keys(l.linked)) {
		for _, at := range l.namesOn(l.base, ino) {
			l.followCopy(l.ours, at, cmp.Or(l.storedAt(l.ours, at), paths.resolve(l.base.pathOf(at))))
		}
	}
	files := slices.DeleteFunc(slices.Sorted(maps.Keys(l.linked)), func(ino meta.Ino) bool { return l.stateOn(l.theirs, ino) == nil })
	l.takeFiles(l.ours, files)
	for _, ino := range files {
		for _, s := range []side{l.base, l.theirs} {
			if f := l.stateOn(s, ino); f != nil {
				counted := *f
				counted.Nlink = uint32(len(l.namesOn(s, ino))) + l.hidden[ino]
				s.overlay.files[f.Ino] = &counted
			}
		}
	}
}
