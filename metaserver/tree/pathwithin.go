package tree

import (
	"cmp"
	"strings"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// PathWithin returns a path of an inode that is at or below the clean path top, or "" if the inode
// has none there. For a deleted file, it returns the last path. Unlike Paths, it reads only the
// directories above the inode. "<inode N>" stands for a name that it cannot find.
// errs.Stale: there is no such inode.
func (s Space) PathWithin(v kv.View, top string, ino meta.Ino) (path string, deleted bool, _ error) {
	v = s.view(v)
	n, err := s.inode(v, ino)
	if err != nil {
		return "", false, err
	}
	parents := []meta.Ino{n.Parent}
	switch {
	case n.Ino == meta.RootIno:
		return ifWithin("/", top), false, nil
	case n.Nlink == 0:
		path, err = s.lastPath(v, ino)
		return ifWithin(path, top), true, err
	case n.Parent == 0:
		if parents, err = s.linkParents(v, n); err != nil {
			return "", false, err
		}
	}
	for _, parent := range parents {
		dir, err := s.directoryPath(v, parent)
		if err != nil {
			return "", false, err
		}
		// Finding the name of a hard link can scan its whole directory, so skip directories that cannot match.
		if !planner.Within(dir, top) && dir != top[:strings.LastIndexByte(top, '/')] {
			continue
		}
		name, err := s.nameIn(v, parent, *n)
		if path = ifWithin(dir+"/"+name, top); path != "" || err != nil {
			return path, false, err
		}
	}
	return "", false, nil
}

// ifWithin returns path if it is at or below top, and otherwise "".
func ifWithin(path, top string) string {
	if planner.Within(path, top) {
		return path
	}
	return ""
}

// lastPath returns the path that a deleted file had.
func (s Space) lastPath(v kv.View, ino meta.Ino) (string, error) {
	var o orphan
	if _, err := get(v, s.orphanKey(ino), &o); err != nil || o.Dir == 0 {
		return unnamed(ino), err
	}
	dir, err := s.directoryPath(v, o.Dir)
	return dir + "/" + o.Name, err
}

// nameIn returns a name that n has in the directory parent.
func (s Space) nameIn(v kv.View, parent meta.Ino, n inode) (string, error) {
	n.Parent = parent
	name, err := s.hintedName(v, &n)
	if err == nil && name == "" {
		name, err = s.searchName(v, parent, n.Ino)
	}
	return cmp.Or(name, unnamed(n.Ino)), err
}
