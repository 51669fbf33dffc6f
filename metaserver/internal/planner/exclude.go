package planner

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/ignore"
	"agentdrive/metaserver/internal/fileunit"
)

// A change that a pattern matches is never taken, and a unit is never split. Where both cannot hold,
// the operation fails. For a database x.db that has data in x.db-wal:
//
//	*.db    leaves out the whole database
//	*-shm   leaves out x.db-shm, which holds no data
//	*-wal   is refused

// excluder applies the patterns of Exclude and of their .gitignore files, for a merge or a diff.
type excluder struct {
	in      *input
	root    string // the directory from which anchored patterns start
	exclude ignore.Rules
	units   unitRules
}

func newExcluder(in *input, root string) *excluder {
	x := &excluder{in: in, root: strings.TrimSuffix(root, "/")}
	x.exclude = x.parse(in.options.Exclude)
	return x
}

func (x *excluder) parse(patterns []string) ignore.Rules {
	return ignore.Rules{}.With(x.root, strings.Join(patterns, "\n"))
}

// readGitignore adds the rules in their version of a directory to the rules from above that directory.
// An undo reads our version, because theirs has only a part of the past.
func (x *excluder) readGitignore(path string, dir versions, above ignore.Rules) ignore.Rules {
	if !x.in.options.Gitignore {
		return above
	}
	s, f := x.in.theirs, dir.theirs
	if x.in.undo != nil && dir.ours.isDir() {
		s, f = x.in.ours, dir.ours
	}
	file, name := s.find(f, ".gitignore"), strings.TrimPrefix(path, x.root)+"/.gitignore"
	text, ok := x.in.options.Contents.bytes(s, file)
	if !ok && file.isRegular() {
		x.in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q has more than %d bytes, or cannot be read", name, maxMergedFile), nil).
			WithHint("correct or remove the file, or exclude paths by pattern"))
	}
	x.in.store.fail(ignore.CheckFile(name, string(text)))
	return above.With(path, string(text))
}

// leavesOut reports whether the patterns match a path of ours, or a directory above it. The replay of an undo needs that
// before there is a difference to walk down.
func (x *excluder) leavesOut(path string) bool {
	files, above := newPathCache(x.in.ours), ""
	var gitignore ignore.Rules
	for name := range strings.SplitSeq(strings.TrimPrefix(path, "/"), "/") {
		dir := x.enter(above, versions{ours: files.resolve(above)}, gitignore)
		gitignore, above = dir.gitignore, above+"/"+name
		if excluded, whole := dir.match(name, above != path || files.resolve(path).isDir()); excluded || whole {
			return excluded
		}
	}
	return false
}

// dirExcluder applies the patterns to the entries of one directory.
type dirExcluder struct {
	x            *excluder
	path         string
	units        *dirUnits
	gitignore    ignore.Rules
	isRepository bool
}

// enter takes the rules of the .gitignore files above the directory.
func (x *excluder) enter(path string, dir versions, above ignore.Rules) dirExcluder {
	union := x.in.allSides(dir)
	return dirExcluder{x, path, x.units.unitsIn(path, union), x.readGitignore(path, dir, above), union.isRepository()}
}

// mainPaths returns the paths that stand for a name: the main files of its unit, or the name's own path.
// A repository, and a store without a main file, have the path of their directory.
func (d dirExcluder) mainPaths(name string) (paths []string, whole bool) {
	if !d.isRepository {
		unit, _ := d.units.of(name)
		if unit == nil {
			return []string{d.path + "/" + name}, false
		}
		for _, m := range unit {
			if m.Role == fileunit.Data && d.units.dir.exists(m.Name) {
				paths = append(paths, d.path+"/"+m.Name)
			}
		}
	}
	if paths == nil {
		paths = []string{cmp.Or(d.path, "/")}
	}
	return paths, true
}

// matches reports whether a pattern matches a path. As in git, no .gitignore applies to .git.
func (d dirExcluder) matches(path string, isDir bool) bool {
	return d.x.exclude.Match(path, isDir) || !strings.HasSuffix(path, "/.git") && d.gitignore.Match(path, isDir)
}

// match reports whether a name is left out, and whether the name belongs to a unit or a repository.
func (d dirExcluder) match(name string, isDir bool) (excluded, whole bool) {
	paths, whole := d.mainPaths(name)
	if !whole {
		return d.matches(paths[0], isDir), false
	}
	return slices.ContainsFunc(paths, func(p string) bool {
		return p != cmp.Or(d.path, "/") && d.matches(p, d.units.dir.IsDir(path.Base(p)))
	}), true
}

// decide is match for the changes c at the path at, which is the entry name or lies below that entry.
// It fails the operation if the patterns split a unit.
func (d dirExcluder) decide(name, at string, c *pathDiff) (excluded, whole bool) {
	isDir := at != d.path+"/"+name || cmp.Or(c.new, c.old).IsDir()
	if excluded, whole = d.match(name, isDir); excluded || !whole {
		return excluded, whole
	}
	if !d.holdsData(name, c) {
		return d.matches(at, isDir), true
	}
	rules := d.rulesInside()
	c.walk(at, func(part string, c *pathDiff) {
		if rules.Match(part, cmp.Or(c.new, c.old).IsDir()) && c.any((*pathDiff).changesState) {
			paths, _ := d.mainPaths(name)
			part, main := strings.TrimPrefix(part, d.x.root), cmp.Or(strings.TrimPrefix(paths[0], d.x.root), "/")
			d.x.in.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be left out alone, because it belongs to %q", part, main), nil).
				WithHint(fmt.Sprintf("exclude %q too, or take that file by adding the pattern %q to the exclusions", main, "!"+part)))
		}
	})
	return false, true
}

// holdsData reports whether the change c of a unit's member is needed by the other members.
func (d dirExcluder) holdsData(name string, c *pathDiff) bool {
	unit, _ := d.units.of(name)
	return !slices.ContainsFunc(unit, func(m fileunit.Member) bool {
		return m.Name == name && withData(m, c.old) == nil && withData(m, c.new) == nil
	})
}

// rulesInside returns the patterns that apply to the parts of a unit or a repository. In a repository, those are
// only the patterns that name its directory: "logs/" is not meant for .git/logs, but ".git/logs/" is.
func (d dirExcluder) rulesInside() ignore.Rules {
	if !d.isRepository {
		return slices.Concat(d.gitignore, d.x.exclude)
	}
	return d.x.parse(slices.DeleteFunc(slices.Clone(d.x.in.options.Exclude), func(pattern string) bool {
		return d.path != d.x.root && !strings.Contains(pattern, path.Base(d.path)+"/")
	}))
}
