package planner

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

// The walk decides each path alone, which would split a file whose names come from both sides.
//
// For example, the base has /x. Ours links /y to /x, and theirs writes to /x. By path, /x gets
// their file and /y keeps ours, so the two names would no longer be one file. This pass finds
// that our /x is the counterpart of their /x, and that it keeps the name /y. It then decides the
// file once for all its names: only theirs has changed the content, so our inode gets their
// content, under both names.

// counterpart is our inode for one of their files. All names that the file gets lead to that inode.
type counterpart struct {
	ours      *File
	oursWins  bool // our inode keeps its state, and only gains names
	sameBytes bool // our inode keeps its data; see rewritten.go
}

// linkMatcher finds the counterparts of the files that a merge takes.
type linkMatcher struct {
	in           *input
	conflicts    *conflictLog
	out          *decisions
	ours, theirs *pathCache
	basePaths    map[meta.Ino][]string // the changed paths of each file in the base, by its stored number
	takenPaths   map[meta.Ino][]string // of their files with hard links, by their number
	earlier      map[fileID]*File      // the base's files that come from other versions
}

// matchLinks adds the counterparts to out, and corrects its counts. changes leads from the base to theirs.
func matchLinks(in *input, changes *pathDiff, conflicts *conflictLog, out *decisions) {
	m := &linkMatcher{in, conflicts, out, newPathCache(in.ours), newPathCache(in.theirs), map[meta.Ino][]string{}, map[meta.Ino][]string{}, map[fileID]*File{}}
	changes.walk("", func(path string, d *pathDiff) {
		if d.old == nil || d.old.IsDir() {
			return
		}
		if !in.isCrossed(d.old) { // otherwise the same number means another file in theirs
			ino := in.base.ref(d.old.Ino).Ino
			m.basePaths[ino] = append(m.basePaths[ino], path)
		}
		if d.old.Ino >= firstEarlier {
			m.earlier[d.old.id()] = d.old
		}
	})
	for _, name := range out.taken {
		if name.theirs.IsLinked() {
			m.takenPaths[name.theirs.Ino] = append(m.takenPaths[name.theirs.Ino], name.path)
		}
	}
	seen := map[meta.Ino]bool{}
	for _, name := range out.taken {
		ino := name.theirs.Ino
		if !seen[ino] {
			seen[ino] = true
			if ours := m.findCounterpart(name); ours != nil {
				m.mergeFile(name.path, ours, name.theirs)
			}
		}
		// The walk has counted the path as if it got their state.
		if c := out.counterparts[ino]; c.oursWins && SameState(name.ours, name.theirs) {
			out.summary.Modified++
		} else if c.oursWins && SameState(name.ours, c.ours) {
			out.summary.Modified--
		}
	}
}

// findCounterpart returns our version of their file, or nil. It looks in ours at the paths that the
// file had in the base, and then at the paths that it has in theirs. The identity alone is not
// enough: if the sides once renamed a file differently, ours has two copies with that identity.
func (m *linkMatcher) findCounterpart(name takenName) *File {
	fits := func(f *File) bool { return sameFile(f, name.theirs) && !m.out.matched[f.Ino] && !m.out.moved[f.Ino] }
	paths := m.basePaths[name.theirs.Ino]
	if fits(name.ours) && (len(paths) == 0 || slices.Contains(paths, name.path)) {
		return name.ours
	}
	if name.theirs.IsLinked() && m.in.undo != nil { // pathsOf cannot follow the overlays of an undo
		paths = append(paths, m.takenPaths[name.theirs.Ino]...)
	} else if name.theirs.IsLinked() {
		links := m.theirs.pathsOf(name.theirs.Ino)
		slices.Sort(links)
		paths = append(paths, links...)
	}
	for _, path := range append(paths, name.path) {
		if f := m.ours.resolve(path); fits(f) {
			return f
		}
	}
	return nil
}

// mergeFile reserves our inode for their file. If our inode also keeps names of its own, mergeFile
// decides three-way which state all the names get. It reports a conflict at path.
func (m *linkMatcher) mergeFile(path string, ours, theirs *File) {
	c, keptNames := counterpart{ours: ours}, ours.Nlink-m.out.lostNames[ours.Ino]
	if keptNames > 0 && !ours.IsLinked() && !theirs.IsLinked() {
		return // two different renames of a file must not become hard links
	}
	if keptNames > 0 && !SameState(ours, theirs) {
		inBase := theirs.Ino
		if m.in.ancestry.Crossed || m.in.undo != nil && m.in.undo.From != nil { // the base of a restore is ours
			inBase = ours.Ino
		}
		base := cmp.Or(m.earlier[ours.id()], m.in.base.fileIfExists(inBase))
		theirsWon, conflicted := m.conflicts.theirsWon[ours.Ino]
		switch {
		case SameState(ours, base):
		case SameState(theirs, base):
			c.oursWins = true
		case conflicted:
			c.oursWins = !theirsWon
		default:
			c.oursWins = !m.conflicts.theirsWins(path, versions{base, ours, theirs}, "")
		}
		if !c.oursWins {
			m.out.summary.Modified += uint64(keptNames)
			if finder := m.out.finder; finder != nil && finder.isHardLinkedHook(ours) { // also if theirs has renamed the file
				m.out.programs = append(m.out.programs, path)
			}
		}
	}
	m.out.counterparts[theirs.Ino], m.out.matched[ours.Ino] = c, true
}
