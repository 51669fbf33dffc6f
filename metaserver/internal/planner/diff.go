package planner

import (
	"cmp"
	"slices"
	"strings"

	"agentdrive/internal/ignore"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// A diff is stage 1 of a merge, as a flat list. Its old side is the input's base, and its new side is theirs.

// DiffQuery selects the changes that a diff lists.
type DiffQuery struct {
	Path    []string // the names from the root to the path at and below which changes are listed
	Root    string   // the directory from which patterns start, such as "/"
	Options Options  // Exclude, Gitignore and Contents apply
	Folding *Folding // may be nil
	// WholeUnits makes a Path that stands for a unit select all files of that unit.
	WholeUnits      bool
	OnlyGitPrograms bool
}

// Diff lists the differences between two versions of a family, each directory before its files.
func Diff(family Family, from Base, to layers.Point, q DiffQuery) ([]meta.PathChange, error) {
	st := &store{family: family}
	return diffSides(from.side(st), st.side(to), q)
}

// Diff lists the changes that the undo would take back in the drive head, with the files on both
// sides. Where others have changed the same lines in between, it lists only the selected changes after theirs.
func (u *Undo) Diff(family Family, head layers.Point, q DiffQuery) ([]meta.PathChange, error) {
	st := &store{family: family}
	in := replay(u, st.side(head), Options{Prefer: meta.MergeOurs, Contents: q.Options.Contents}).in
	changes, err := diffSides(in.theirs, in.base, q)
	before, after := newPathCache(in.theirs), newPathCache(in.base)
	for i := range changes {
		c := &changes[i]
		c.OldFile = pastFile(before, cmp.Or(string(c.OldPath), string(c.Path)))
		c.NewFile = pastFile(after, string(c.Path))
	}
	return changes, cmp.Or(err, st.err)
}

// pastFile tells a client where to read a file of an undo's side. It returns nil for a directory or a missing file.
func pastFile(files *pathCache, path string) *meta.PastFile {
	f := files.resolve(strings.TrimSuffix(path, "/"))
	if f == nil || f.IsDir() {
		return nil
	}
	if f.IsUnwritten() {
		return &meta.PastFile{Data: f.Data}
	}
	ref := files.side.ref(f.Ino)
	return &meta.PastFile{Pin: uint64(ref.Pin), Ino: ref.Ino}
}

func diffSides(from, to side, q DiffQuery) ([]meta.PathChange, error) {
	in := &input{store: from.store, base: from, theirs: to, options: q.Options}
	in.store.fail(in.options.Normalize())
	checkOptions(in)
	root := q.compare(in)
	if root != nil && (len(q.Options.Exclude) > 0 || q.Options.Gitignore) {
		root = newExcluder(in, q.Root).pruneAt(q.Root, q.Path, root)
	}
	if root == nil || in.store.failed() {
		return nil, in.store.err
	}
	dropUnfinished(root)
	at := strings.Join(append([]string{""}, q.Path...), "/")
	programs := newProgramFinder(from, from, to, from, q.Options.Contents).find(at, root)
	if q.OnlyGitPrograms && len(programs) == 0 {
		return nil, in.store.err
	}
	slices.Sort(programs)
	changes := listChanges(at, root, programs)
	if q.OnlyGitPrograms {
		changes = slices.DeleteFunc(changes, func(c meta.PathChange) bool { return !c.GitProgram })
	}
	if q.Folding != nil {
		changes = q.fold(from, to, changes)
	}
	return changes, in.store.err
}

// compare returns the differences at q.Path. For a unit, it shortens q.Path to the unit's directory.
func (q *DiffQuery) compare(in *input) *pathDiff {
	root, err := compareAt(in.base, in.theirs, q.Path)
	in.store.fail(err)
	if !q.WholeUnits || len(q.Path) == 0 {
		return root
	}
	names := namesFor(in, in.theirs, in.base, "/"+strings.Join(q.Path, "/"))
	if len(names) == 1 {
		return root
	}
	q.Path = q.Path[:len(q.Path)-1]
	root, err = compareAt(in.base, in.theirs, q.Path)
	in.store.fail(err)
	if root != nil {
		root.children = slices.DeleteFunc(root.children, func(d *pathDiff) bool { return !slices.Contains(names, d.name) })
	}
	return root
}

// pruneAt removes the excluded changes from d, which is at the path names. It first walks down to
// that path, to read the .gitignore files on the way from root. It returns nil if the path itself is excluded.
func (x *excluder) pruneAt(root string, names []string, d *pathDiff) *pathDiff {
	dir, at := versions{base: x.in.base.root(), theirs: x.in.theirs.root()}, ""
	var gitignore ignore.Rules
	for _, name := range names {
		if Within(at, root) {
			entries := x.enter(at, dir, gitignore)
			if excluded, whole := entries.decide(name, "/"+strings.Join(names, "/"), d); excluded {
				return nil
			} else if whole {
				return d
			}
			gitignore = entries.gitignore
		}
		at, dir = at+"/"+name, x.in.child(dir, name)
	}
	x.prune(at, d, gitignore)
	return d
}

// prune removes the excluded changes below the directory d.
func (x *excluder) prune(path string, d *pathDiff, gitignore ignore.Rules) {
	if len(d.children) == 0 {
		return
	}
	entries := x.enter(path, versions{base: d.old, theirs: d.new}, gitignore)
	d.children = slices.DeleteFunc(d.children, func(child *pathDiff) bool {
		at := path + "/" + child.name
		excluded, whole := entries.decide(child.name, at, child)
		if !excluded && !whole {
			x.prune(at, child, entries.gitignore)
		}
		return excluded
	})
}

// listChanges flattens the difference root, which is at path. It joins the removal and the addition
// of one file into a rename, which takes the position of the addition. It marks the paths in programs, which is sorted.
func listChanges(path string, root *pathDiff, programs []string) (changes []meta.PathChange) {
	type listed struct {
		file  *File
		index int // in changes
	}
	var added []listed
	removed := map[fileID]listed{}
	root.walk(path, func(path string, d *pathDiff) {
		if !d.changesState() {
			return
		}
		change := meta.PathChange{Kind: kindOf(d.old, d.new), Path: []byte(cmp.Or(path, "/")), Old: d.old.info(), New: d.new.info()}
		_, change.GitProgram = slices.BinarySearch(programs, path)
		switch change.Kind {
		case meta.DiffAdded:
			added = append(added, listed{d.new, len(changes)})
		case meta.DiffRemoved:
			removed[d.old.id()] = listed{d.old, len(changes)}
		default:
			change.Written = !SameContent(d.old, d.new)
		}
		changes = append(changes, change)
	})
	for _, to := range added {
		if from, ok := removed[to.file.id()]; ok {
			delete(removed, to.file.id())
			removal, change := &changes[from.index], &changes[to.index]
			change.Kind, change.OldPath, change.Old = meta.DiffRenamed, removal.Path, removal.Old
			change.Written = !SameContent(from.file, to.file)
			change.GitProgram = change.GitProgram || removal.GitProgram
			removal.Path = nil
		}
	}
	return slices.DeleteFunc(changes, func(c meta.PathChange) bool { return c.Path == nil })
}

func (f *File) info() (info meta.FileInfo) {
	if f != nil {
		info = meta.FileInfo{Mode: f.Mode, UID: f.UID, GID: f.GID}
		if !f.IsDir() {
			info.Size = f.Size
		}
	}
	return info
}
