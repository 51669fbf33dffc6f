package tree

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/internal/ignore"
	"agentdrive/metaserver/meta"
)

// A merge leaves out a change by hiding its name in the base and on their side.

// maxLeftOutBytes bounds a mergeMark.
const maxLeftOutBytes = 256 << 10

// within reports whether path is dir or lies below it.
func within(path, dir string) bool {
	return dir == "/" || path == dir || strings.HasPrefix(path, dir+"/")
}

// checkOptions refuses a mistyped path or pattern, which would silently select nothing.
func (p *MergePlan) checkOptions() error {
	for _, pattern := range p.options.Exclude {
		if !ignore.Valid(pattern) {
			return errs.E("", errs.Invalid, fmt.Sprintf("%.100q is not a pattern", pattern), nil).
				WithHint("write it like one line of .gitignore, such as node_modules/ or *.o")
		}
	}
	for _, path := range p.options.Paths() {
		found := false
		for _, s := range []side{p.base, p.ours, p.theirs} {
			f, err := newPathCache(s).resolve(strings.TrimSuffix(string(path), "/"))
			if err != nil {
				return err
			}
			found = found || f != nil
		}
		if !found {
			return errs.E("", errs.NotExist, fmt.Sprintf("%q exists on neither side of the merge", path), nil).WithHint("give it from the root of the drive")
		}
	}
	return nil
}

// filter returns their changes without those that the options leave out.
func (p *MergePlan) filter(changes *pathDiff) (*pathDiff, error) {
	if o := &p.options; o.Path == "" && len(o.Exclude) == 0 && !o.Gitignore {
		return changes, nil
	}
	f := newChangeFilter(p, "/")
	if !p.isPartial() {
		f.findRenamed(changes)
	}
	root, err := p.ours.file(meta.RootIno)
	f.fail(err)
	if changes != nil {
		f.visit("", changes, root, nil)
	}
	p.unitRules = nil // the merge reads them again
	if f.err != nil {
		return nil, f.err
	}
	if err := p.keepNested(); err != nil {
		return nil, err
	}
	if !p.isPartial() && len(encode(p.mark())) > maxLeftOutBytes {
		return nil, errs.E("", errs.TooBig, fmt.Sprintf("the merge would leave out %d paths, which is too many to record", p.Summary.LeftOut), nil).
			WithHint("exclude their directories instead")
	}
	return compareAt(p.base, p.theirs, nil)
}

// isPartial reports whether the merge is limited to a path. It then keeps the base for the next one.
func (p *MergePlan) isPartial() bool { return p.options.Path != "" && p.options.Path != "/" }

// changeFilter leaves out changes of a merge or a diff. It splits no repository or database.
type changeFilter struct {
	unitMerger
	root    string // where the patterns start
	exclude ignore.Rules
	renamed map[meta.Ino]*diffAt // where the base has the directories that they renamed, by their number
}

func newChangeFilter(p *MergePlan, root string) *changeFilter {
	exclude := ignore.Rules{}.With(strings.TrimSuffix(root, "/"), strings.Join(p.options.Exclude, "\n"))
	return &changeFilter{unitMerger: unitMerger{MergePlan: p}, root: root, exclude: exclude}
}

// isWhole reports whether nothing in a directory may be left out.
func (f *changeFilter) isWhole(dir versions) bool {
	on := func(s side, dir *comparedFile) bool { return gitmerge.IsRepository(f.has(s, dir)) || f.isStore(s, dir) }
	return on(f.theirs, dir.theirs) || on(f.ours, dir.ours) || on(f.base, dir.base)
}

// readGitignore adds the rules of one of their directories to those from above it.
func (f *changeFilter) readGitignore(path string, dir *comparedFile, above ignore.Rules) ignore.Rules {
	if !f.options.Gitignore {
		return above
	}
	text, _, err := f.options.Contents.bytes(f.theirs, f.find(f.theirs, dir, ".gitignore"))
	f.fail(err)
	return above.With(path, string(text))
}

// decidingPaths returns the paths that decide for a name in dir: those of the data in its unit, or its own.
func (f *changeFilter) decidingPaths(path string, dir versions, name string) (paths []string, inUnit bool) {
	f.path, f.dir = path, dir
	unit, _ := f.unitOf(name, func(name string) bool {
		file := f.child(name)
		return file.theirs.isRegular() || file.ours.isRegular() || file.base.isRegular()
	})
	for _, m := range unit {
		if m.Role == fileunit.Data && f.child(m.Name) != (versions{}) {
			paths = append(paths, path+"/"+m.Name)
		}
	}
	if paths == nil {
		return []string{path + "/" + name}, false
	}
	return paths, true
}

// excludes reports whether a pattern matches one of the paths. As in git, no .gitignore applies to .git.
func (f *changeFilter) excludes(paths []string, isDir bool, gitignore ignore.Rules) bool {
	return slices.ContainsFunc(paths, func(path string) bool {
		return f.exclude.Match(path, isDir) || !strings.HasSuffix(path, "/.git") && gitignore.Match(path, isDir)
	})
}

// visit filters the children of one of their directories for a merge.
func (f *changeFilter) visit(path string, d *pathDiff, ours *comparedFile, gitignore ignore.Rules) {
	dir := versions{d.old, ours, d.new}
	if len(d.children) == 0 || f.isWhole(dir) {
		return
	}
	gitignore = f.readGitignore(path, d.new, gitignore)
	f.path = path
	if f.mergesContents() {
		f.readRules(f.ours, ours)
		f.readRules(f.theirs, d.new)
	}
	limit := cmp.Or(string(f.options.Path), "/")
	var leftOut []*pathDiff // hidden last, because a unit is recognized by all its names
	for _, child := range d.children {
		at := path + "/" + child.name
		paths, inUnit := f.decidingPaths(path, dir, child.name)
		selected := slices.ContainsFunc(paths, func(path string) bool { return within(path, limit) })
		switch {
		case !selected && !within(limit, at):
			leftOut = append(leftOut, child)
		case !child.any((*pathDiff).changesState):
		case f.excludes(paths, cmp.Or(child.new, child.old).IsDir(), gitignore):
			leftOut = append(leftOut, child)
		case !selected && inUnit:
			f.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be merged alone, because it belongs to %q", limit, paths[0]), nil).
				WithHint(fmt.Sprintf("limit the merge to %q", paths[0])))
		case child.new.isDir():
			if !inUnit {
				f.descend(at, child, ours, gitignore)
			}
		case !selected:
			f.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be merged alone, because %q was removed or replaced", limit, at), nil).
				WithHint(fmt.Sprintf("limit the merge to %q", at)))
		}
	}
	for _, child := range leftOut {
		f.hide(d, child)
	}
}

func (f *changeFilter) findRenamed(changes *pathDiff) {
	f.renamed = map[meta.Ino]*diffAt{}
	_, list := departures(changes)
	for _, d := range list {
		if d.isRename() && d.from.old.IsDir() {
			f.renamed[d.to.new.Ino] = d.from
		}
	}
}

// descend visits a directory in ourDir. One that they renamed is compared with what it was,
// so that our excluded files move with it.
func (f *changeFilter) descend(path string, d *pathDiff, ourDir *comparedFile, gitignore ignore.Rules) {
	ours := f.find(f.ours, ourDir, d.name)
	if from := f.renamed[d.new.Ino]; from != nil {
		var ourErr, err error
		ours, ourErr = newPathCache(f.ours).resolve(from.path)
		d, err = (&comparison{old: f.base, new: f.theirs}).compare(d.name, from.old, d.new)
		f.fail(cmp.Or(ourErr, err))
	}
	if d != nil {
		f.visit(path, d, ours, gitignore)
	}
}

func (f *changeFilter) hide(dir, child *pathDiff) {
	if child.any((*pathDiff).changesState) {
		f.Summary.LeftOut++
	}
	n := leftOutName{dir: baseFile{ino: dir.new.Ino}, name: child.name}
	if child.old != nil {
		n.was = f.base.stored(child.old.Ino)
		f.base.overlay.set(dir.old.Ino, child.name, 0)
	}
	f.theirs.overlay.set(dir.new.Ino, child.name, 0)
	f.leftOut = append(f.leftOut, n)
}
