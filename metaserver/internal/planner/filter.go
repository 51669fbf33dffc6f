package planner

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/ignore"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// The options Path, Exclude, Gitignore and ExcludeGitPrograms leave changes out of a merge. The filter hides
// such a name both in the base and in theirs, so the later stages see no change there.
//
// A change that is left out must stay pending. But the source of a merge becomes the base of the
// next merge, which would then see no change either. So the merge's mark lists each hidden name
// with the file that the old base had there, and Base.side puts that file back. For example:
//
//	the fork edits /a and /b     base: a0 b0   fork: a1 b1   parent: a0 b0
//	merge --exclude a            base: a0 b1   fork: a1 b1   parent: a0 b1
//	merge                        base: a1 b1   fork: a1 b1   parent: a1 b1
//
// In the second row the base is the fork's pin, with a0 from the origin. A merge that is limited
// to a path needs no list: it writes no mark, so the whole base stays.
//
// The filter never splits a git repository, a database or another unit (see exclude.go).

// maxLeftOutBytes bounds the record of a mark.
const maxLeftOutBytes = 256 << 10

// leftOut is what the filter has hidden.
type leftOut struct {
	names []record.LeftOutName // for the mark; a directory precedes the names inside it
	count uint64               // of the hidden names with a change that a diff would show
	// programs are the hidden changes that can make git run a program.
	programs []string
}

// checkOptions refuses a mistyped path or pattern, which would silently select nothing.
func checkOptions(in *input) {
	for _, pattern := range in.options.Exclude {
		if !ignore.Valid(pattern) {
			in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%.100q is not a pattern", pattern), nil).
				WithHint("write it like one line of .gitignore, such as node_modules/ or *.o"))
		}
	}
	for _, path := range in.options.Paths() {
		hasPath := func(s side) bool { return newPathCache(s).resolve(strings.TrimSuffix(string(path), "/")) != nil }
		if !slices.ContainsFunc([]side{in.base, in.ours, in.theirs}, hasPath) {
			in.store.fail(errs.E("", errs.NotExist, fmt.Sprintf("%q exists on neither side of the merge", path), nil).WithHint("give it from the root of the drive"))
		}
	}
}

// mergeFilter walks down their changes, and hides the names that a merge leaves out.
type mergeFilter struct {
	in       *input
	excluder *excluder
	ours     *pathCache
	renamed  map[meta.Ino]*diffAt // the base's path of each directory that theirs has renamed, by their number
	moving   map[meta.Ino]bool    // the same directories, by the number in the base
	aligned  *alignment
	result   leftOut
}

// leaveOut hides the changes that the options leave out. The caller must compare the sides again.
func leaveOut(in *input, theirs *pathDiff, aligned *alignment) leftOut {
	f := &mergeFilter{
		in: in, excluder: newExcluder(in, "/"), ours: newPathCache(in.ours),
		renamed: map[meta.Ino]*diffAt{}, moving: map[meta.Ino]bool{}, aligned: aligned,
	}
	in.hidden = map[string]bool{}
	if !in.isPartial() {
		for _, d := range findDepartures(theirs).list {
			if d.isRename() && d.from.old.IsDir() {
				f.renamed[d.to.new.Ino], f.moving[d.from.old.Ino] = d.from, true
			}
		}
	}
	var programs []string
	if in.namesPrograms() {
		programs = newProgramFinder(in.base, in.base, in.theirs, in.ours, in.options.Contents).find("", theirs)
		slices.Sort(programs)
	}
	f.visit("", theirs, in.ours.root(), nil)
	if in.options.ExcludeGitPrograms && len(programs) > 0 {
		f.leaveOutPrograms("", theirs, programs)
	}
	f.result.programs = slices.DeleteFunc(programs, func(p string) bool { return !f.isHidden(p) })
	f.keepNested()
	f.checkAligned()
	mark := &record.MergeMark{Point: in.theirs.Point, LeftOut: f.result.names}
	if !in.isPartial() && !in.options.FastForward && len(wire.Marshal(nil, record.LeftOutVersion, mark)) > maxLeftOutBytes {
		in.store.fail(errs.E("", errs.TooBig, fmt.Sprintf("the merge would leave out %d paths, which is too many to record", f.result.count), nil).
			WithHint("exclude their directories instead"))
	}
	return f.result
}

// visit filters the children of d, which is one of their directories or nil. ours is our file at that path.
func (f *mergeFilter) visit(path string, d *pathDiff, ours *File, gitignore ignore.Rules) {
	in := f.in
	if d == nil || len(d.children) == 0 {
		return
	}
	if in.mergesContents() || in.options.FastForward {
		f.excluder.units.read(in, in.ours, path, ours)
		f.excluder.units.read(in, in.theirs, path, d.new)
	}
	dir := f.excluder.enter(path, versions{d.old, ours, d.new}, gitignore)
	gitignore = dir.gitignore
	limit := cmp.Or(string(in.options.Path), "/")
	var hidden []*pathDiff // hidden after the loop, because a unit is recognized by all its names
	for _, child := range d.children {
		at := path + "/" + child.name
		paths := []string{at}
		if in.isPartial() {
			paths, _ = dir.mainPaths(child.name)
		}
		selected := slices.ContainsFunc(paths, func(path string) bool { return Within(path, limit) })
		if !selected && !Within(limit, at) { // neither inside the limit, nor on the way to it
			hidden = append(hidden, child)
			continue
		}
		switch excluded, inUnit := dir.decide(child.name, at, child); {
		case !child.any((*pathDiff).changesState) && !in.options.FastForward: // which also leaves out times and hard links
		case excluded:
			hidden = append(hidden, child)
		case !selected && inUnit:
			in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be merged alone, because it belongs to %q", limit, paths[0]), nil).
				WithHint(fmt.Sprintf("limit the merge to %q", paths[0])))
		case child.new.isDir():
			if !inUnit {
				f.descend(at, child, ours, gitignore)
			}
		case in.undo != nil && selected && child.new == nil && child.old.isDir() && !f.moving[child.old.Ino]:
			// Nobody has asked to remove this directory with the excluded files in it, so they keep it.
			if !inUnit {
				f.visit(at, child, in.ours.find(ours, child.name), gitignore)
			}
		case !selected:
			in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be merged alone, because %q was removed or replaced", limit, at), nil).
				WithHint(fmt.Sprintf("limit the merge to %q", at)))
		}
	}
	for _, child := range hidden {
		f.hide(path+"/"+child.name, d, child)
	}
}

// descend visits the directory d in ourDir. If theirs has renamed the directory, descend compares it
// with the base's directory at the old path. Otherwise all its files would look new, the excluded
// ones would be hidden, and the rename would delete our copies of them.
func (f *mergeFilter) descend(path string, d *pathDiff, ourDir *File, gitignore ignore.Rules) {
	ours := f.in.ours.find(ourDir, d.name)
	if from := f.renamed[d.new.Ino]; from != nil {
		ours = f.ours.resolve(from.path)
		d = compareFiles(f.in.base, f.in.theirs, d.name, from.old, d.new)
	}
	f.visit(path, d, ours, gitignore)
}

func (f *mergeFilter) hide(path string, dir, child *pathDiff) {
	f.in.hidden[path] = true
	if child.any((*pathDiff).changesState) {
		f.result.count++
	}
	if f.carryAlong(path, dir, child) {
		return
	}
	if dir.new == nil {
		f.in.base.overlay.set(dir.old.Ino, child.name, 0)
		f.in.excludedFromRemoval[path] = true
		return
	}
	n := record.LeftOutName{Dir: record.FileRef{Ino: dir.new.Ino}, Name: child.name}
	if child.old != nil {
		n.Was = f.in.base.ref(child.old.Ino)
		f.in.base.overlay.set(dir.old.Ino, child.name, 0)
	}
	if was, aligned := f.aligned.original[Place{dir.old.number(), child.name}]; aligned { // no pin keeps the aligned file
		n.Was = f.in.base.ref(was)
	}
	f.in.theirs.overlay.set(dir.new.Ino, child.name, 0)
	f.result.names = append(f.result.names, n)
}

// isHidden reports whether the filter has hidden a path, or a directory above that path.
func (f *mergeFilter) isHidden(p string) bool {
	for ; p != "/"; p = path.Dir(p) {
		if f.in.hidden[p] {
			return true
		}
	}
	return false
}

// checkAligned refuses to leave out a change to a file whose base alignBase has changed, unless the repository is
// left out too. The mark cannot record the aligned file, and the next merge would not align that file again.
// For example, both sides have pulled a commit that adds /z, and theirs has then removed /z. Against the
// old base, which has no /z either, the next merge would see no change.
func (f *mergeFilter) checkAligned() {
	for _, a := range f.aligned.files {
		if !f.in.isPartial() && f.isHidden(a.path) && !f.isHidden(a.repository) {
			f.in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be left out while %q is merged, because git has changed the file, by a pull on both sides or a sparse checkout", a.path, a.repository), nil).
				WithHint("exclude .git too, or do not exclude that file"))
			return
		}
	}
}

// keepNested copies a name from the last mark into the new mark if the name lies inside a directory
// that is now left out. For example, one merge excludes /d/f and the next excludes /d. The new
// mark takes /d from the first merge's source, where /d/f already has the pending change. So the
// mark must also repeat the older file for /d/f.
func (f *mergeFilter) keepNested() {
	base, kept := f.in.base, map[record.FileRef]bool{}
	for _, n := range f.result.names {
		kept[n.Was] = true
	}
	for _, n := range f.in.ancestry.LeftOut {
		dir := base.overlay.number(n.Dir)
		above := dir
		for !kept[base.ref(above)] && base.ref(above).Ino != meta.RootIno && !base.store.failed() {
			above = base.overlay.numberBeside(above, base.file(above).Parent)
		}
		if kept[base.ref(above)] {
			f.result.names = append(f.result.names, record.LeftOutName{Dir: base.ref(dir), Name: n.Name, Was: n.Was})
			kept[n.Was] = true
		}
	}
}
