package tree

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// PathWithin returns a path of an inode that is at or below the clean path top, or "" if the inode
// has none there. For a deleted file, it returns the last path. Unlike Paths, it reads only the
// directories above the inode. errs.Stale: there is no such inode.
func (s Space) PathWithin(v kv.View, top string, ino meta.Ino) (path string, deleted bool, _ error) {
	v = s.view(v)
	n, err := s.inode(v, ino)
	if err != nil {
		return "", false, err
	}
	paths, err := s.pathsOf(v, n)
	for _, path := range paths {
		if planner.Within(path, top) {
			return path, n.Nlink == 0, err
		}
	}
	return "", false, err
}

// pathsOf returns a path in each directory that holds n. "<inode N>" stands for a name that it cannot find.
func (s Space) pathsOf(v kv.View, n *inode) (paths []string, err error) {
	parents, name := []meta.Ino{n.Parent}, ""
	switch {
	case n.Ino == meta.RootIno:
		return []string{"/"}, nil
	case n.Nlink == 0:
		var o orphan
		if _, err := get(v, s.orphanKey(n.Ino), &o); err != nil || o.Dir == 0 {
			return []string{unnamed(n.Ino)}, err
		}
		parents, name = []meta.Ino{o.Dir}, o.Name
	case n.Parent == 0:
		parents, err = s.linkParents(v, n)
	}
	for _, parent := range parents {
		link, found := *n, name
		link.Parent = parent
		if err == nil && found == "" {
			found, err = s.hintedName(v, &link)
		}
		if err == nil && found == "" {
			found, err = s.searchName(v, parent, n.Ino)
		}
		if err != nil {
			return nil, err
		} else if found == "" {
			found = unnamed(n.Ino)
		}
		var dir string
		dir, err = s.directoryPath(v, parent)
		paths = append(paths, dir+"/"+found)
	}
	return paths, err
}
