package tree

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/ignore"
	"agentdrive/metaserver/meta"
)

// Diff lists the differences at and below a path between two spaces of one family. Its cost
// depends on the changes between them, not on their size.
func Diff(v kv.View, from, to Space, below string) ([]meta.PathChange, error) {
	return DiffWith(v, from, to, &meta.DiffCall{Path: meta.RawPath(below)}, nil)
}

// DiffWith is Diff with the Path and the filters of q. contents reads the .gitignore files.
func DiffWith(v kv.View, from, to Space, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	return diffSides(from.side(v), to.side(v), q, contents)
}

// Diff is DiffWith from the base of the merge.
func (m Merge) Diff(v kv.View, to Space, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	base, err := m.base(v)
	if err != nil {
		return nil, err
	}
	return diffSides(base, to.side(v), q, contents)
}

// Diff lists the changes that an undo would take back. Where others have changed the same lines
// in between, it has the selected changes since then.
func (r *Revert) Diff(v kv.View, head Space, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	p := &MergePlan{ours: head.side(v), options: MergeOptions{Prefer: meta.MergeOurs, Contents: contents}}
	if err := p.startRevert(r).err; err != nil {
		return nil, err
	}
	whole := *q
	whole.Path = "" // a rename may lead out of it
	changes, err := diffSides(p.theirs, p.base, &whole, contents)
	before, after := newPathCache(p.theirs), newPathCache(p.base)
	for i := 0; i < len(changes) && err == nil; i++ {
		c := &changes[i]
		var newErr error
		c.OldFile, err = before.pastFile(cmp.Or(string(c.OldPath), string(c.Path)))
		c.NewFile, newErr = after.pastFile(string(c.Path))
		err = cmp.Or(err, newErr)
	}
	return changes, err
}

func (c *pathCache) pastFile(path string) (*meta.PastFile, error) {
	f, err := c.resolve(strings.TrimSuffix(path, "/"))
	if f == nil || f.IsDir() || err != nil {
		return nil, err
	}
	if f.Written == unwritten {
		return &meta.PastFile{Data: f.data}, nil
	}
	at, ino := c.locate(f.Ino)
	return &meta.PastFile{Pin: uint64(at.Pin), Ino: ino}, nil
}

func diffSides(from, to side, q *meta.DiffCall, contents *MergeContents) ([]meta.PathChange, error) {
	below, top := path.Clean("/"+string(q.Path)), path.Clean("/"+string(q.Root))
	p := &MergePlan{base: from, theirs: to, options: MergeOptions{Contents: contents}}
	p.options.Exclude, p.options.Gitignore = q.Exclude.List(), q.Gitignore
	if err := p.options.Normalize(); err != nil {
		return nil, err
	}
	if err := p.checkOptions(); err != nil {
		return nil, err
	}
	names, err := walk(below)
	if err != nil {
		return nil, err
	}
	root, err := compareAt(from, to, names)
	if root == nil || err != nil {
		return nil, err
	}
	if q.Exclude != "" || q.Gitignore {
		if f := newChangeFilter(p, top); !f.pruneAt(names, root) || f.err != nil {
			return nil, f.err
		}
	}
	l := changeList{removed: map[fileID]listed{}}
	l.add(strings.TrimSuffix(below, "/"), root)
	return l.withRenames(), nil
}

// pruneAt is prune for the difference at a path. It reports false if all of that is left out.
func (f *changeFilter) pruneAt(names []string, d *pathDiff) bool {
	dir, err := f.theirs.file(meta.RootIno)
	f.fail(err)
	var at string
	var gitignore ignore.Rules
	for i, name := range names {
		if within(at, f.root) {
			if f.isWhole(versions{theirs: dir}) {
				return true
			}
			gitignore = f.readGitignore(at, dir, gitignore)
			paths, _ := f.decidingPaths(at, versions{theirs: dir}, name)
			if f.excludes(paths, i < len(names)-1 || cmp.Or(d.new, d.old).IsDir(), gitignore) {
				return false
			}
		}
		at, dir = at+"/"+name, f.find(f.theirs, dir, name)
	}
	f.prune(at, d, gitignore)
	return true
}

// prune removes the excluded changes below a directory.
func (f *changeFilter) prune(path string, d *pathDiff, gitignore ignore.Rules) {
	dir := versions{base: d.old, theirs: d.new}
	if len(d.children) == 0 || f.isWhole(versions{theirs: d.new}) {
		return
	}
	gitignore = f.readGitignore(path, d.new, gitignore)
	d.children = slices.DeleteFunc(d.children, func(child *pathDiff) bool {
		paths, _ := f.decidingPaths(path, dir, child.name)
		return f.excludes(paths, cmp.Or(child.new, child.old).IsDir(), gitignore)
	})
	for _, child := range d.children {
		f.prune(path+"/"+child.name, child, gitignore)
	}
}

// fileID identifies a file in a family. Forks give out the same inode numbers independently.
type fileID struct {
	ino  meta.Ino
	born int64
	kind uint32
}

func (n *inode) id() fileID {
	return fileID{cmp.Or(n.Original, n.Ino), n.Btime, n.Mode & meta.ModeType}
}

type changeList struct {
	changes []meta.PathChange
	added   []listed
	removed map[fileID]listed
}

// listed is a file and the position of its change.
type listed struct {
	*comparedFile
	index int
}

func (l *changeList) add(path string, d *pathDiff) {
	if d.changesState() {
		change := meta.PathChange{Kind: kindOf(d.old, d.new), Path: []byte(cmp.Or(path, "/")), Old: d.old.info(), New: d.new.info()}
		switch change.Kind {
		case meta.DiffAdded:
			l.added = append(l.added, listed{d.new, len(l.changes)})
		case meta.DiffRemoved:
			l.removed[d.old.id()] = listed{d.old, len(l.changes)}
		default:
			change.Written = !sameContent(&d.old.inode, &d.new.inode)
		}
		l.changes = append(l.changes, change)
	}
	for _, child := range d.children {
		l.add(path+"/"+child.name, child)
	}
}

// withRenames joins the removal and the addition of one file.
func (l *changeList) withRenames() []meta.PathChange {
	for _, to := range l.added {
		if from, ok := l.removed[to.id()]; ok {
			delete(l.removed, to.id())
			removal, change := &l.changes[from.index], &l.changes[to.index]
			change.Kind, change.OldPath, change.Old = meta.DiffRenamed, removal.Path, removal.Old
			change.Written = !sameContent(&from.inode, &to.inode)
			removal.Path = nil
		}
	}
	return slices.DeleteFunc(l.changes, func(c meta.PathChange) bool { return c.Path == nil })
}

func kindOf(old, new *comparedFile) meta.DiffKind {
	switch {
	case old == nil:
		return meta.DiffAdded
	case new == nil:
		return meta.DiffRemoved
	}
	return meta.DiffModified
}

func (f *comparedFile) info() (info meta.FileInfo) {
	if f != nil {
		info = meta.FileInfo{Mode: f.Mode, UID: f.UID, GID: f.GID}
		if !f.IsDir() {
			info.Size = f.Size
		}
	}
	return info
}
