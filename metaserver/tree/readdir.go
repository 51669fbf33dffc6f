package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// maxPage bounds the entries of one page, apart from the rest of the last
// cookie.
const maxPage = 4096

// readDir executes ReadDir. A page costs one scan of its entries and one key
// more; with attributes, a second scan where the inodes lie together, else one
// read an entry.
func (s Space) readDir(v kv.View, x *meta.ReadDir, ids *fileIDs) (meta.Result, error) {
	dir, err := s.dir(v, x.Dir)
	if err != nil {
		return nil, err
	}
	res := &meta.DirResult{EOF: true, Plus: x.Plus}
	if dir.Size == 0 || x.Cookie >= 1<<63-1 {
		return res, nil
	}
	limit := int(min(x.Limit, maxPage))
	if limit == 0 {
		limit = maxPage
	}
	lo := key(prefixEntry, uint64(s.Layer), uint64(x.Dir), max(x.Cookie+1, meta.FirstCookie))
	hi := key(prefixEntry, uint64(s.Layer), uint64(x.Dir)+1)
	err = scanRecords(v, lo, hi, func(k []byte, e *entry) bool {
		cookie := keyInt(k, 2)
		if n := len(res.Entries); n >= limit && res.Entries[n-1].Cookie != cookie {
			res.EOF = false
			return false
		}
		res.Entries = append(res.Entries, meta.DirEntry{
			Name: string(k[25:]), Cookie: cookie, Attr: meta.Attr{Ino: e.Ino, Mode: e.Type},
		})
		return true
	})
	if err == nil && x.Plus {
		err = s.fillAttrs(v, dir, res, ids)
	}
	return res, err
}

// fillAttrs puts attributes to the entries of a page, and adds their ids to ids.
func (s Space) fillAttrs(v kv.View, dir *inode, res *meta.DirResult, ids *fileIDs) error {
	siblings, err := s.siblings(v, dir, res)
	if err != nil {
		return err
	}
	for i := range res.Entries {
		e := &res.Entries[i]
		if found, ok := siblings[e.Attr.Ino]; ok {
			e.Attr = found.attr
			ids.add(&e.Attr, found.stamp)
			continue
		}
		n, err := s.inode(v, e.Attr.Ino)
		if errs.Is(err, errs.Stale) {
			return fail("tree.readdir", errs.Corrupt, "%q in directory %d names inode %d, which does not exist", e.Name, dir.Ino, e.Attr.Ino)
		}
		if err != nil {
			return err
		}
		e.Attr = n.Attr
		ids.add(&e.Attr, n.Stamp())
	}
	return nil
}

type sibling struct {
	attr  meta.Attr
	stamp record.ContentStamp
}

// siblings scans the inodes of a small directory that fits the page: those in
// its locality group between the lowest and the highest number in the page.
// It gives up when they turn out to lie far apart.
func (s Space) siblings(v kv.View, dir *inode, res *meta.DirResult) (map[meta.Ino]sibling, error) {
	if len(res.Entries) < 2 || uint64(len(res.Entries)) != dir.Size {
		return nil, nil
	}
	var lo, hi meta.Ino
	wanted := 0
	for i := range res.Entries {
		ino := res.Entries[i].Attr.Ino
		if uint64(ino)>>meta.SlotBits != dir.Group {
			continue
		}
		if wanted++; wanted == 1 {
			lo = ino
		}
		lo, hi = min(lo, ino), max(hi, ino)
	}
	if wanted*2 < len(res.Entries) || wanted < 2 {
		return nil, nil
	}
	found := make(map[meta.Ino]sibling, wanted)
	budget := 2*wanted + 16
	err := scanRecords(v, s.inodeKey(lo), s.inodeKey(hi+1), func(k []byte, n *inode) bool {
		n.Ino = meta.Ino(keyInt(k, 1))
		found[n.Ino] = sibling{n.Attr, n.Stamp()}
		budget--
		return budget > 0
	})
	return found, err
}
