package tree

import (
	"cmp"
	"fmt"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/internal/gitmerge"
	"agentdrive/metaserver/internal/ignore"
	"agentdrive/metaserver/meta"
)

// A merge leaves out a change by hiding its name in the base and on their side.

// maxLeftOutBytes bounds the names in a mergeMark.
const maxLeftOutBytes = 256 << 10

// dirEntry is a name in a directory.
type dirEntry struct {
	dir  meta.Ino
	name string
}

// hiddenNames are those that a side pretends not to have.
type hiddenNames struct {
	list []dirEntry
	set  map[dirEntry]bool
}

func (h *hiddenNames) has(dir meta.Ino, name string) bool { return h.set[dirEntry{dir, name}] }

func (h *hiddenNames) add(e dirEntry) {
	if h.set == nil {
		h.set = map[dirEntry]bool{}
	}
	h.list, h.set[e] = append(h.list, e), true
}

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
	if o := &p.options; changes == nil || o.Path == "" && len(o.Exclude) == 0 && !o.Gitignore {
		return changes, nil
	}
	f := newChangeFilter(p, "/")
	f.visit("", changes, nil)
	if f.err != nil {
		return nil, f.err
	}
	if f.nameBytes > maxLeftOutBytes && !p.isPartial() {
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
	root      string // where the patterns start
	exclude   ignore.Rules
	nameBytes int
}

func newChangeFilter(p *MergePlan, root string) *changeFilter {
	exclude := ignore.Rules{}.With(strings.TrimSuffix(root, "/"), strings.Join(p.options.Exclude, "\n"))
	return &changeFilter{unitMerger: unitMerger{MergePlan: p}, root: root, exclude: exclude}
}

// isWhole reports whether nothing in one of their directories may be left out.
func (f *changeFilter) isWhole(dir *comparedFile) bool {
	return gitmerge.IsRepository(f.has(f.theirs, dir)) || f.isStore(f.theirs, dir)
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

// unitPath returns the path that decides for a name in dir. For a journal, that is its database.
func (f *changeFilter) unitPath(path string, dir *comparedFile, name string) string {
	if database := fileunit.Database(name, func(name string) bool { return f.find(f.theirs, dir, name).isRegular() }); database != nil {
		name = database[0].Name
	}
	return path + "/" + name
}

func (f *changeFilter) excludes(path string, isDir bool, gitignore ignore.Rules) bool {
	return f.exclude.Match(path, isDir) || gitignore.Match(path, isDir)
}

// visit filters the children of one of their directories for a merge.
func (f *changeFilter) visit(path string, d *pathDiff, gitignore ignore.Rules) {
	if f.isWhole(d.new) {
		return
	}
	gitignore = f.readGitignore(path, d.new, gitignore)
	limit := cmp.Or(string(f.options.Path), "/")
	for _, child := range d.children {
		at, isDir := f.unitPath(path, d.new, child.name), cmp.Or(child.new, child.old).IsDir()
		switch {
		case !within(at, limit) && !within(limit, at):
			f.hide(d, child)
		case !child.any((*pathDiff).changesState):
		case f.excludes(at, isDir, gitignore):
			f.hide(d, child)
		case child.new.isDir():
			f.visit(at, child, gitignore)
		case !within(at, limit):
			f.fail(errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be merged alone, because %q was removed or replaced", limit, at), nil).
				WithHint(fmt.Sprintf("limit the merge to %q", at)))
		}
	}
}

func (f *changeFilter) hide(dir, child *pathDiff) {
	if child.any((*pathDiff).changesState) {
		f.Summary.LeftOut++
	}
	if child.old != nil {
		f.base.hidden.add(dirEntry{dir.old.Ino, child.name})
	}
	if child.new != nil {
		f.theirs.hidden.add(dirEntry{dir.new.Ino, child.name})
		f.nameBytes += len(child.name) + 10
	}
}
