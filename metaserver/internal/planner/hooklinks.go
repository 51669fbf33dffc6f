package planner

import (
	"path"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/gitmerge"
)

// A hook is often a link to a source file, as in .git/hooks/pre-commit -> ../../check.sh. A change
// of check.sh then changes the hook, so check.sh counts as a program of git.

// changesLinkedHook judges the file f at the path at, which is in dir and outside git's directories.
func (g *programFinder) changesLinkedHook(dir programDir, at string, f *File) bool {
	isHook := slices.ContainsFunc(dir.hookTargets, func(target string) bool { return Within(at, target) }) || g.isHardLinkedHook(g.target.resolve(at))
	return isHook && !g.contents.equalState(g.old.side, g.old.side.find(dir.was, path.Base(at)), g.new.side, f)
}

// isHardLinkedHook reports whether a file of the target has another name at which it can make git run a program.
func (g *programFinder) isHardLinkedHook(f *File) bool {
	if !f.IsLinked() || f.Ino >= firstEarlier || g.target.side.overlay.files[f.Ino] != nil { // pathsOf needs a stored inode
		return false
	}
	return slices.ContainsFunc(g.target.pathsOf(f.Ino), func(p string) bool {
		for dir := path.Dir(p); dir != "/"; dir = path.Dir(dir) {
			if isDotGit(dir) || g.target.side.isGitDir(g.target.resolve(dir)) {
				return !gitmerge.IsData(strings.TrimPrefix(p, dir+"/"))
			}
		}
		return false
	})
}

// hookTargets returns the paths to which at/.git/hooks, or the hooks in it, are relative symbolic links.
// was is the old side's directory, which stands in if the directory was renamed to at.
func (g *programFinder) hookTargets(at string, was *File) (targets []string) {
	s, top := g.target.side, g.target.resolve(at)
	if top == nil {
		s, top = g.old.side, was
	}
	add := func(dir string, link *File) {
		if link != nil && link.Target != "" && !path.IsAbs(link.Target) {
			targets = append(targets, path.Join(dir, link.Target))
		}
	}
	hooks := s.find(s.find(top, ".git"), "hooks")
	add(at+"/.git", hooks)
	s.eachChild(hooks, func(_ string, hook *File) { add(at+"/.git/hooks", hook) })
	return targets
}
