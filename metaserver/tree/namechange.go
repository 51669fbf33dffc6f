package tree

import (
	"cmp"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// NameChange is what an operation or a patch does at a path. The path of the root is "".
// A path may lack names after its first meta.MaxPath bytes.
type NameChange struct {
	Op            meta.ChangeOp
	Path, OldPath string
	Dir           bool
	Ino           meta.Ino
	Linked        bool // it changes a file that has other names too
	Deleted       bool // it has removed the last name of an inode
	Discards      bool // it empties a file, or replaces a file

	opens bool // it may find the name in use, and change nothing
}

// PathFinder describes operations by path. It must be told of each operation on its drive, before and after.
type PathFinder struct {
	head   *version
	names  *NameCache
	dirs   map[meta.Ino]string
	files  map[meta.Ino]string   // those with one name
	linked map[meta.Ino][]string // the results of PathsOf

	bytes    int  // of all paths that were added
	searched bool // a name has needed a search, which may fail the next time
}

// NewPathFinder takes the head of a layered drive.
func NewPathFinder(v kv.View, s Space, names *NameCache) *PathFinder {
	f := &PathFinder{head: s.open(v), names: names}
	f.forgetPaths()
	return f
}

// maxKeptPathBytes bounds what a suspended PathFinder knows.
const maxKeptPathBytes = 64 << 10

// Suspend lets go of the view, and keeps only what a new PathFinder is sure to find too.
func (f *PathFinder) Suspend() {
	f.head.v = nil
	if f.searched || f.bytes > maxKeptPathBytes {
		f.forgetPaths()
	}
}

// Resume continues with another view, in which no name has changed since Suspend.
func (f *PathFinder) Resume(v kv.View) { f.head.v = f.head.view(v) }

func (f *PathFinder) forgetPaths() {
	f.dirs, f.files, f.linked = map[meta.Ino]string{meta.RootIno: ""}, map[meta.Ino]string{}, map[meta.Ino][]string{}
	f.bytes, f.searched = 0, false
}

func (f *PathFinder) forgetFile(ino meta.Ino) {
	delete(f.files, ino)
	delete(f.linked, ino)
}

// addDir returns the path that it keeps. That of a very deep directory is its parent's, which bounds their sum.
func (f *PathFinder) addDir(dir meta.Ino, path string) string {
	if end := strings.LastIndexByte(path, '/'); end > meta.MaxPath {
		path = path[:end]
	}
	f.dirs[dir] = path
	f.bytes += len(path)
	return path
}

// Before returns what op will change if it succeeds, or nil if that has no name.
func (f *PathFinder) Before(op meta.Op) (*NameChange, error) {
	c, err := f.describe(op)
	if errs.Is(err, errs.Stale) || errs.Is(err, errs.NotExist) {
		return nil, nil
	}
	return c, err
}

func (f *PathFinder) describe(op meta.Op) (*NameChange, error) {
	desc := meta.Describe(op)
	switch op := op.(type) {
	case *meta.Make:
		if op.Unnamed() {
			return nil, nil
		}
		c, err := f.at(meta.Created, op.Parent, op.Name)
		c.opens = true
		return c, err
	case *meta.Link:
		return f.describeLink(op)
	case *meta.Unlink, *meta.Rmdir:
		_, entryErr := f.release(desc.Names[0].Dir, desc.Names[0].Name)
		c, err := f.at(meta.Removed, desc.Names[0].Dir, desc.Names[0].Name)
		c.Dir = op.Kind() == meta.KindRmdir
		return c, cmp.Or(entryErr, err)
	case *meta.Rename:
		return f.describeRename(op)
	}
	c := &NameChange{Op: meta.Written}
	if set, ok := op.(*meta.SetAttr); desc.Access == meta.ChangesAttributes && !(ok && set.Set&meta.SetSize != 0) {
		c.Op = meta.AttrsSet
	} else if desc.Access != meta.ChangesContent && !ok {
		return nil, nil
	} else if ok {
		c.Discards = set.Size == 0
	}
	c.Ino = desc.Inodes[0]
	if path, known := f.files[c.Ino]; known {
		c.Path = path
		return c, nil
	}
	n, err := f.head.inode(f.head.v, c.Ino)
	if err == nil {
		c.Dir, c.Linked = n.IsDir(), !n.IsDir() && n.Nlink > 1
		c.Path, err = f.pathOfInode(n)
	}
	if err == nil && !c.Dir && !c.Linked && nameHint(lastName(c.Path)) == n.NameHint {
		f.addFile(c.Ino, c.Path)
	}
	return c, err
}

// HasData reports whether an inode is a file that is not empty.
func (f *PathFinder) HasData(ino meta.Ino) (bool, error) {
	n, err := f.head.inode(f.head.v, ino)
	if errs.Is(err, errs.Stale) || errs.Is(err, errs.NotExist) {
		return false, nil
	}
	return err == nil && !n.IsDir() && n.Size > 0, err
}

func (f *PathFinder) addFile(file meta.Ino, path string) {
	f.files[file] = path
	f.bytes += len(path)
}

// release returns the entry of a name that may be about to change, and forgets the path of its file.
func (f *PathFinder) release(dir meta.Ino, name string) (entry, error) {
	e, _, err := f.head.entry(f.head.v, dir, name)
	f.forgetFile(e.Ino)
	return e, err
}

// describeLink describes a replacement as a write that discards the old content.
func (f *PathFinder) describeLink(op *meta.Link) (*NameChange, error) {
	f.forgetFile(op.Ino)
	c, err := f.at(meta.Created, op.Parent, op.Name)
	if err != nil || !op.Replace {
		return c, err
	}
	old, err := f.release(op.Parent, op.Name)
	if old.Ino != 0 {
		c.Op, c.Ino, c.Discards = meta.Written, old.Ino, true
	}
	return c, err
}

func (f *PathFinder) describeRename(op *meta.Rename) (*NameChange, error) {
	moved, movedErr := f.release(op.OldParent, op.OldName)
	replaced, replacedErr := f.release(op.NewParent, op.NewName)
	from, fromErr := f.at(meta.Renamed, op.OldParent, op.OldName)
	c, err := f.at(meta.Renamed, op.NewParent, op.NewName)
	if err := cmp.Or(movedErr, replacedErr, fromErr, err); err != nil || op.OldParent == op.NewParent && op.OldName == op.NewName {
		return nil, err
	}
	c.OldPath, c.Ino, c.Dir = from.Path, moved.Ino, moved.Type == meta.ModeDir || replaced.Type == meta.ModeDir
	c.Discards = !c.Dir && replaced.Ino != 0 && replaced.Ino != moved.Ino && op.Flags&meta.RenameExchange == 0
	return c, nil
}

func (f *PathFinder) at(op meta.ChangeOp, dir meta.Ino, name string) (*NameChange, error) {
	above, err := f.pathOfDir(dir)
	return &NameChange{Op: op, Path: above + "/" + name}, err
}

// After completes c with the result of its operation, and reports whether that has changed anything.
func (f *PathFinder) After(c *NameChange, res meta.Result) bool {
	if removed, ok := res.(*meta.AttrResult); ok && c.Op == meta.Removed {
		c.Deleted = removed.Attr.Nlink == 0
		delete(f.dirs, removed.Attr.Ino) // a directory was empty, so no other path leads through it
	}
	// Earlier releases forget all paths at each removal of a directory. That shows only if a search then fails.
	if c.Dir && (c.Op == meta.Renamed || c.Op == meta.Removed && f.searched) {
		f.forgetPaths()
	}
	made, ok := res.(*meta.EntryResult)
	if !ok {
		return true
	}
	c.Ino, c.Dir = made.Attr.Ino, made.Attr.IsDir()
	if c.opens && made.Created {
		f.names.add(cachedInode{f.head.Layer, c.Ino}, lastName(c.Path))
		if c.Dir {
			f.addDir(c.Ino, c.Path)
		} else {
			f.addFile(c.Ino, c.Path)
		}
	}
	return made.Created || !c.opens
}

func lastName(path string) string { return path[strings.LastIndexByte(path, '/')+1:] }

func (f *PathFinder) pathOfDir(dir meta.Ino) (string, error) {
	if path, known := f.dirs[dir]; known {
		return path, nil
	}
	n, err := f.head.inode(f.head.v, dir)
	if err != nil {
		return "", err
	}
	path, err := f.pathOfInode(n)
	if err == nil && n.IsDir() {
		f.searched = f.searched || nameHint(lastName(path)) != n.NameHint
		path = f.addDir(dir, path)
	}
	return path, err
}

// pathOfInode returns one of the paths of n, or errs.NotExist. Only a hard link, or an inode from
// before cluster version 3, may need a scan of its directory.
func (f *PathFinder) pathOfInode(n *inode) (string, error) {
	if n.Ino == meta.RootIno {
		return "", nil
	}
	located := *n
	var name string
	var err error
	if n.Parent == 0 {
		located.Parent, err = f.head.ParentOf(f.head.v, n.Ino)
	}
	if n.Nlink > 0 && err == nil {
		name, err = f.names.nameIn(f.head, &located)
	}
	if name == "" || err != nil {
		return "", cmp.Or[error](err, errs.E("tree.path", errs.NotExist, "the inode has no name", nil))
	}
	above, err := f.pathOfDir(located.Parent)
	return above + "/" + name, err
}
