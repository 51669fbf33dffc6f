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
