package tree

import (
	"bytes"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// inlineXattrs bounds the bytes of names and values kept in the inode.
const inlineXattrs = 1 << 10

// xattrAt finds a name among the inline attributes.
func xattrAt(small []xattr, name string) (int, bool) {
	return slices.BinarySearchFunc(small, name, func(a xattr, name string) int {
		return strings.Compare(a.Name, name)
	})
}

// xattr reads a value; the caller owns it.
func (s Space) xattr(v kv.View, n *inode, name string) (val []byte, ok bool, err error) {
	if i, ok := xattrAt(n.Small, name); ok {
		return n.Small[i].Value, true, nil
	}
	if n.XattrKeys == 0 {
		return nil, false, nil
	}
	var rec xattrRec
	ok, err = get(v, s.xattrKey(n.Ino, name), &rec)
	return bytes.Clone(rec.Value), ok, err
}

// setXattr executes SetXattr.
func (u *unit) setXattr(x *meta.SetXattr) (meta.Result, error) {
	if x.Flags&^(meta.XattrCreate|meta.XattrReplace) != 0 {
		return nil, fail("tree.setxattr", errs.Invalid, "flags %#x", x.Flags)
	}
	n, err := u.load(x.Ino)
	if err != nil {
		return nil, err
	}
	if u.isACL(x.Name) && len(x.Value) <= meta.MaxXattr {
		return u.setACL(x.Cred, n, x.Name, x.Value)
	}
	if err := rules.CheckXattrWrite(x.Cred, &n.Attr, x.Name); err != nil {
		return nil, err
	}
	if len(x.Value) > meta.MaxXattr {
		return nil, fail("tree.setxattr", errs.TooBig, "value of %d bytes, the limit is %d", len(x.Value), meta.MaxXattr)
	}
	old, exists, err := u.xattr(u.tx, &n.inode, x.Name)
	if err != nil {
		return nil, err
	}
	fresh := xattr{Name: x.Name, Value: bytes.Clone(x.Value)}
	total := n.XattrSize + fresh.Size()
	if exists {
		was := xattr{Name: x.Name, Value: old}
		total -= was.Size()
	}
	limit := meta.MaxXattrs
	if u.Version >= meta.GateLargeXattrs {
		limit = meta.MaxXattrsV2
	}
	switch {
	case exists && x.Flags&meta.XattrCreate != 0:
		return nil, fail("tree.setxattr", errs.Exist, "attribute %q exists", x.Name)
	case !exists && x.Flags&meta.XattrReplace != 0:
		return nil, fail("tree.setxattr", errs.NoAttr, "no attribute %q", x.Name)
	case int(total) > limit:
		return nil, fail("tree.setxattr", errs.NoSpace, "%d bytes of attributes, the limit is %d", total, limit)
	}
	if exists {
		u.takeXattr(n, x.Name)
	}
	u.putXattr(n, fresh)
	n.XattrSize = total
	u.stamp().Xattred(&n.Attr, true)
	changed(n)
	return &meta.EmptyResult{}, u.updateRetention(n, x.Name, true)
}

// takeXattr removes an attribute that exists from where it is.
func (u *unit) takeXattr(n *node, name string) {
	if i, ok := xattrAt(n.Small, name); ok {
		n.Small = slices.Delete(n.Small, i, i+1)
		return
	}
	u.del(u.xattrKey(n.Ino, name))
	n.XattrKeys--
}

// putXattr stores an attribute that does not exist: in the inode while it
// fits, else under its own key.
func (u *unit) putXattr(n *node, a xattr) {
	inline := a.Size()
	for i := range n.Small {
		inline += n.Small[i].Size()
	}
	if inline > inlineXattrs {
		u.set(u.xattrKey(n.Ino, a.Name), encode(&xattrRec{a.Value}))
		n.XattrKeys++
		return
	}
	i, _ := xattrAt(n.Small, a.Name)
	n.Small = slices.Insert(n.Small, i, a)
}

// removeXattr executes RemoveXattr.
func (u *unit) removeXattr(x *meta.RemoveXattr) (meta.Result, error) {
	n, err := u.load(x.Ino)
	if err != nil {
		return nil, err
	}
	if u.isACL(x.Name) {
		return u.setACL(x.Cred, n, x.Name, nil)
	}
	if err := rules.CheckXattrWrite(x.Cred, &n.Attr, x.Name); err != nil {
		return nil, err
	}
	old, exists, err := u.xattr(u.tx, &n.inode, x.Name)
	if err != nil {
		return nil, err
	}
	if !exists {
		return nil, fail("tree.removexattr", errs.NoAttr, "no attribute %q", x.Name)
	}
	u.takeXattr(n, x.Name)
	was := xattr{Name: x.Name, Value: old}
	n.XattrSize -= was.Size()
	u.stamp().Xattred(&n.Attr, n.XattrSize > 0)
	changed(n)
	return &meta.EmptyResult{}, u.updateRetention(n, x.Name, false)
}

// getXattr executes GetXattr.
func (s Space) getXattr(v kv.View, x *meta.GetXattr) (meta.Result, error) {
	n, err := s.inode(v, x.Ino)
	if err != nil {
		return nil, err
	}
	if err := rules.CheckXattrRead(x.Name); err != nil {
		return nil, err
	}
	val, ok, err := s.xattr(v, n, x.Name)
	if ok && x.Name == meta.XattrAccessACL {
		val, err = s.acl(v, n, x.Name)
	}
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, fail("tree.getxattr", errs.NoAttr, "no attribute %q", x.Name)
	}
	return &meta.BytesResult{Data: val}, nil
}

// listXattr executes ListXattr; MaxXattrs bounds what it reads.
func (s Space) listXattr(v kv.View, x *meta.ListXattr) (meta.Result, error) {
	n, err := s.inode(v, x.Ino)
	if err != nil {
		return nil, err
	}
	var names []string
	for i := range n.Small {
		names = append(names, n.Small[i].Name)
	}
	if n.XattrKeys > 0 {
		lo := s.xattrKey(x.Ino, "")
		err = v.Scan(lo, kv.PrefixEnd(lo), func(k, _ []byte) bool {
			names = append(names, string(k[len(lo):]))
			return true
		})
		slices.Sort(names)
	}
	return &meta.NamesResult{Names: names}, err
}

// HasXattrs reports whether any inode has an extended attribute.
func (s Space) HasXattrs(v kv.View) (found bool, err error) {
	err = scanPrefix(s.view(v), key(prefixInode, uint64(s.Layer)), func(k, val []byte) error {
		var n inode
		err := decode(k, val, &n)
		found = found || n.Xattrs
		return err
	})
	return found, err
}
