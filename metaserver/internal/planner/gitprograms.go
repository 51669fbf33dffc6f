package planner

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/meta"
)

// Reviews usually leave out .git, but a hook or a setting there runs at the reviewer's next git command.
// So diffs and merges name each change that can make git run a program. Package gitmerge says which
// files of a git directory are harmless. A .git that is a file or a symbolic link always counts, because
// git then takes its hooks and settings from elsewhere. So does a source file that a hook is linked to (see hooklinks.go).

// programFinder finds such changes between two sides.
type programFinder struct {
	old, new *pathCache
	target   *pathCache // in which the changes would take effect; it may be old
	base     side       // from which new stems; it may be old
	contents *Contents
	dirs     map[string]programDir // by path; the root is ""
}

// programDir is what the finder knows about a directory.
type programDir struct {
	was         *File    // the directory on the old side, also if it was renamed
	hookTargets []string // the paths to which the hooks of the repositories here and above lead

	// These describe the innermost git directory that the directory is or lies in.
	inGitDir    bool
	gitDir      string
	remains     bool // on the new side
	isWorktree  bool // as in .git/worktrees/NAME
	wasOrdinary bool // so its hooks or settings, which no diff has named, now take effect
}

func newProgramFinder(base, old, new, target side, contents *Contents) *programFinder {
	return &programFinder{newPathCache(old), newPathCache(new), newPathCache(target), base, contents, map[string]programDir{}}
}

// find returns the paths of the changes in d that can make git run a program. d is at the path at, and may be nil.
func (g *programFinder) find(at string, d *pathDiff) (paths []string) {
	var walk func(above programDir, at string, d *pathDiff)
	walk = func(above programDir, at string, d *pathDiff) {
		if at != "" && d.changesState() && g.runsProgram(above, at, d.new) {
			paths = append(paths, at)
		}
		if len(d.children) > 0 {
			dir := g.enter(above, at, d.old, d.new)
			for _, child := range d.children {
				walk(dir, at+"/"+child.name, child)
			}
		}
	}
	if d != nil {
		walk(g.parentOf(at), at, d)
	}
	return paths
}

func (g *programFinder) parentOf(at string) programDir {
	if at == "" {
		return programDir{}
	}
	parent := at[:strings.LastIndexByte(at, '/')]
	dir, known := g.dirs[parent]
	if !known {
		dir = g.enter(g.parentOf(parent), parent, g.old.resolve(parent), g.new.resolve(parent))
		g.dirs[parent] = dir
	}
	return dir
}

func isDotGit(at string) bool { return strings.EqualFold(path.Base(at), ".git") }

func (s side) isGitDir(dir *File) bool {
	has := s.has(dir)
	return has("HEAD") && (has("commondir") || gitmerge.IsRepository(has))
}

func (g *programFinder) enter(above programDir, at string, old, new *File) programDir {
	dir, oldSide := above, g.old.side
	dir.was = old
	if old == nil {
		dir.was = oldSide.find(above.was, path.Base(at))
	}
	if dir.was == nil && new.isDir() && !above.inGitDir && !isDotGit(at) { // a renamed project keeps its hooks
		dir.was = g.renamedFrom(new)
	}
	dir.hookTargets = append(g.hookTargets(at, dir.was), above.hookTargets...)
	if !isDotGit(at) && !g.new.side.isGitDir(new) && !oldSide.isGitDir(dir.was) {
		return dir
	}
	dir.inGitDir, dir.gitDir, dir.remains = true, at, new.isDir()
	dir.isWorktree = above.inGitDir && path.Dir(at) == above.gitDir+"/worktrees"
	dir.wasOrdinary = !isDotGit(at) && !oldSide.isGitDir(dir.was) && slices.ContainsFunc([]string{"config", "hooks", "commondir"}, oldSide.has(dir.was))
	return dir
}

// renamedFrom returns the old side's version of a directory that has a new path, or nil. It asks the base first:
// the target gives the number of a new directory to its own new files, and a plan that has read those does not last.
func (g *programFinder) renamedFrom(dir *File) *File {
	ino := g.new.side.ref(dir.Ino).Ino
	if !sameFile(g.base.fileIfExists(ino), dir) {
		return nil
	}
	if old := g.old.side.fileIfExists(ino); sameFile(old, dir) {
		return old
	}
	return nil
}

// runsProgram judges the file f at the path at, which is in dir. f is nil if the path was removed.
func (g *programFinder) runsProgram(dir programDir, at string, f *File) bool {
	if f.isDir() {
		return false
	} else if !dir.inGitDir && !isDotGit(at) {
		return f != nil && g.changesLinkedHook(dir, at, f)
	}
	name := strings.TrimPrefix(at, dir.gitDir+"/")
	if f.isRegular() && !isDotGit(at) && !dir.wasOrdinary && gitmerge.IsData(name) {
		return false
	}
	was := g.old.side.find(dir.was, path.Base(at))
	switch {
	case dir.wasOrdinary:
		return f != nil
	case g.contents.equalState(g.old.side, was, g.new.side, f):
		return false
	case gitmerge.IsConfig(name) && (f != nil || dir.remains): // removing a setting such as core.hooksPath counts too
		before, knowsBefore := g.contents.bytes(g.old.side, was)
		after, knowsAfter := g.contents.bytes(g.new.side, f)
		return was != nil && !knowsBefore || f != nil && !knowsAfter ||
			!slices.Equal(gitmerge.ProgramSettings(string(before)), gitmerge.ProgramSettings(string(after)))
	case name == "commondir" && dir.isWorktree && f != nil:
		target, _ := g.contents.bytes(g.new.side, f)
		return string(target) != "../..\n"
	}
	return f != nil
}

// listedPaths returns as many paths as a reply may have.
func listedPaths(paths []string) []meta.RawPath {
	slices.Sort(paths)
	paths = slices.Compact(paths)
	return meta.RawPaths(paths[:min(len(paths), meta.MaxListedConflicts)])
}

// leaveOutPrograms hides the changes below d at the paths in programs, which is sorted. A new directory that has
// nothing else is hidden too, because git would take an empty rebase-merge for an unfinished rebase.
func (f *mergeFilter) leaveOutPrograms(dir string, d *pathDiff, programs []string) {
	var hasOnlyPrograms func(at string, d *pathDiff) bool
	hasOnlyPrograms = func(at string, d *pathDiff) bool {
		_, found := slices.BinarySearch(programs, at)
		return found || d.old == nil && len(d.children) > 0 &&
			!slices.ContainsFunc(d.children, func(c *pathDiff) bool { return !hasOnlyPrograms(at+"/"+c.name, c) })
	}
	for _, child := range d.children {
		switch at := dir + "/" + child.name; {
		case f.in.hidden[at]:
		case hasOnlyPrograms(at, child):
			f.hide(at, d, child)
			if child.old != nil { // the merge of a repository reads its config, so both sides keep the base's file
				base, theirs := f.in.base, f.in.theirs
				base.overlay.set(d.old.Ino, child.name, child.old.Ino)
				theirs.overlay.set(d.new.Ino, child.name, theirs.overlay.number(base.ref(child.old.Ino)))
			}
		case child.new.isDir():
			if from := f.renamed[child.new.Ino]; from != nil { // as in descend
				child = cmp.Or(compareFiles(f.in.base, f.in.theirs, child.name, from.old, child.new), new(pathDiff))
			}
			f.leaveOutPrograms(at, child, programs)
		}
	}
}
