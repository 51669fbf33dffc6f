package tree

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// pathOf executes PathOf. An inode does not store its name, so this scans each
// directory on the way.
func (s Space) pathOf(v kv.View, x *meta.PathOf) (meta.Result, error) {
	if n, err := s.inode(v, x.Dir); err == nil && !n.IsDir() {
		return s.pathOfFile(v, x.Top, n)
	}
	way, err := s.Above(v, x.Dir)
	if err != nil {
		return nil, err
	}
	way = append(way, meta.RootIno)
	top := slices.Index(way, x.Top)
	if top < 0 {
		return nil, fail("tree.path", errs.NotExist, "inode %d is not below directory %d", x.Dir, x.Top)
	}
	res := &meta.NamesResult{}
	for i := top; i > 0; i-- {
		found, err := s.searchName(v, way[i], way[i-1])
		if err != nil {
			return nil, err
		}
		if found == "" {
			return nil, fail("tree.path", errs.NotExist, "inode %d has no name", way[i-1])
		}
		res.Names = append(res.Names, found)
	}
	return res, nil
}

// pathOfFile returns any of the paths that lead from the directory top to a file.
func (s Space) pathOfFile(v kv.View, top meta.Ino, n *inode) (_ meta.Result, err error) {
	parents := []meta.Ino{n.Parent}
	if n.Parent == 0 {
		if parents, err = s.linkParents(v, n); err != nil {
			return nil, err
		}
	}
	for _, parent := range parents {
		res, err := s.pathOf(v, &meta.PathOf{Top: top, Dir: parent})
		if errs.Is(err, errs.NotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		name, err := s.nameIn(v, parent, *n)
		return &meta.NamesResult{Names: append(res.(*meta.NamesResult).Names, name)}, err
	}
	return nil, fail("tree.path", errs.NotExist, "inode %d is not below directory %d", n.Ino, top)
}
