package tree

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// sortedXattrBytes of extended attributes end a page.
const sortedXattrBytes = 1 << 20

// SortedDir has the names of a directory in one meta.ListOrder. The store has them in
// the order of their hashes. Not safe for concurrent use.
type SortedDir struct {
	space Space
	dir   meta.Ino
	order meta.ListOrder
	keys  btree.Map[string, meta.Ino]
}

// EntryPrefix starts each key that is written when the entries of a directory change.
func (s Space) EntryPrefix(dir meta.Ino) []byte {
	return key(prefixEntry, uint64(s.Layer), uint64(dir))
}

// SortDir is SortDirBy for meta.ByPath.
func (s Space) SortDir(v kv.View, dir meta.Ino) (*SortedDir, error) {
	return s.SortDirBy(v, dir, meta.ByPath)
}

// SortDirBy reads all names of a directory.
func (s Space) SortDirBy(v kv.View, dir meta.Ino, order meta.ListOrder) (*SortedDir, error) {
	if order > meta.DirsFirst {
		return nil, fail("tree.list", errs.Invalid, "order %d", order)
	}
	v = s.view(v)
	if _, err := s.dir(v, dir); err != nil {
		return nil, err
	}
	type item struct {
		key string
		ino meta.Ino
	}
	var keys []item
	prefix := s.EntryPrefix(dir)
	err := scanRecords(v, prefix, kv.PrefixEnd(prefix), func(k []byte, e *entry) bool {
		keys = append(keys, item{order.Key(entryName(k), e.Type), e.Ino})
		return true
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(keys, func(a, b item) int { return strings.Compare(a.key, b.key) })
	d := &SortedDir{space: s, dir: dir, order: order}
	for _, k := range keys {
		d.keys.Load(k.key, k.ino)
	}
	return d, nil
}

// Update advances to a later view, given the keys with the EntryPrefix that were written since.
func (d *SortedDir) Update(v kv.View, written []string) error {
	v = d.space.view(v)
	for _, k := range written {
		name := entryName([]byte(k))
		e, exists, err := d.space.entry(v, d.dir, name)
		if err != nil {
			return err
		}
		d.keys.Delete(d.order.Key(name, meta.ModeRegular))
		d.keys.Delete(d.order.Key(name, meta.ModeDir))
		if exists {
			d.keys.Set(d.order.Key(name, e.Type), e.Ino)
		}
	}
	return nil
}

// Page executes ListSorted on the view of the last update.
func (d *SortedDir) Page(v kv.View, x *meta.ListSorted) (_ meta.Result, err error) {
	if x.Xattr != "" {
		if err := rules.CheckXattrRead(x.Xattr); err != nil {
			return nil, err
		}
	}
	v = d.space.view(v)
	limit := pageLimit(x)
	res, size := &meta.SortedResult{EOF: true}, 0
	d.keys.Ascend(x.From, func(k string, ino meta.Ino) bool {
		if len(res.Entries) == limit || size >= sortedXattrBytes {
			res.EOF = false
			return false
		}
		var e meta.SortedEntry
		e, err = d.load(v, ino, d.order.Name(k), x.Xattr)
		res.Entries, size = append(res.Entries, e), size+len(e.Xattr)
		return err == nil
	})
	if err != nil {
		return nil, err
	}
	return res, nil
}

func pageLimit(x *meta.ListSorted) int {
	return int(min(cmp.Or(x.Limit, meta.MaxSortedPage), meta.MaxSortedPage))
}

func (d *SortedDir) load(v kv.View, ino meta.Ino, name, xattr string) (meta.SortedEntry, error) {
	n, err := d.space.inode(v, ino)
	if errs.Is(err, errs.Stale) {
		err = fail("tree.list", errs.Corrupt, "%q in directory %d names inode %d, which does not exist", name, d.dir, ino)
	}
	if err != nil {
		return meta.SortedEntry{}, err
	}
	var value []byte
	if xattr != "" && n.Xattrs {
		value, _, err = d.space.xattr(v, n, xattr)
	}
	return meta.SortedEntry{Name: name, Attr: n.Attr, Xattr: bytes.Clone(value)}, err
}

// listSorted executes ListSorted, at the cost of the whole directory.
func (s Space) listSorted(v kv.View, x *meta.ListSorted) (meta.Result, error) {
	if x.Retained {
		return s.listRetained(v, x)
	}
	d, err := s.SortDirBy(v, x.Dir, x.Order)
	if err != nil {
		return nil, err
	}
	return d.Page(v, x)
}
