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
	f := &changeFilter{unitMerger{MergePlan: p}, ignore.Rules{}.With("", strings.Join(p.options.Exclude, "\n")), 0}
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

type changeFilter struct {
	unitMerger
	exclude   ignore.Rules
	nameBytes int
}

// visit filters the children of one of their directories. It splits no repository or database.
func (f *changeFilter) visit(path string, d *pathDiff, gitignore ignore.Rules) {
	if gitmerge.IsRepository(f.has(f.theirs, d.new)) || f.isStore(f.theirs, d.new) {
		return
	}
	if f.options.Gitignore {
		text, _, err := f.options.Contents.bytes(f.theirs, f.find(f.theirs, d.new, ".gitignore"))
		f.fail(err)
		gitignore = gitignore.With(path, string(text))
	}
	limit := cmp.Or(string(f.options.Path), "/")
	for _, child := range d.children {
		at, isDir := path+"/"+child.name, cmp.Or(child.new, child.old).IsDir()
		if database := fileunit.Database(child.name, func(name string) bool { return f.find(f.theirs, d.new, name).isRegular() }); database != nil {
			at = path + "/" + database[0].Name
		}
		switch {
		case !within(at, limit) && !within(limit, at):
			f.hide(d, child)
		case !child.any((*pathDiff).changesState):
		case f.exclude.Match(at, isDir), gitignore.Match(at, isDir):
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
