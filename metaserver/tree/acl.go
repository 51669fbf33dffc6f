package tree

import (
	"bytes"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

func (u *unit) isACL(name string) bool { return u.Version >= meta.GateACLs && meta.IsACL(name) }

// acl returns an ACL of n, or nil.
func (s Space) acl(v kv.View, n *inode, name string) (rules.ACL, error) {
	value, _, err := s.xattr(v, n, name)
	if err != nil {
		return nil, err
	}
	acl, err := rules.ParseACL(value)
	if acl != nil && name == meta.XattrAccessACL {
		acl = acl.WithMode(n.Mode)
	}
	return acl, err
}

// setACL replaces an ACL of n; an empty value removes it. As in Linux, it does not
// matter whether there was one.
func (u *unit) setACL(cred meta.Cred, n *node, name string, value []byte) (meta.Result, error) {
	acl, err := rules.ParseACL(value)
	if err == nil {
		err = rules.CheckACLWrite(cred, &n.Attr, name, acl)
	}
	if err != nil {
		return nil, err
	}
	if acl != nil && name == meta.XattrAccessACL {
		rules.SetAccessACL(cred, &n.Attr, acl)
		if acl.Minimal() {
			acl = nil
		}
	}
	old, exists, err := u.xattr(u.tx, &n.inode, name)
	if err != nil {
		return nil, err
	}
	if exists {
		u.takeXattr(n, name)
		n.XattrSize -= (&xattr{Name: name, Value: old}).Size()
	}
	u.addACL(n, name, acl)
	if n.XattrSize > meta.MaxXattrsV2 {
		return nil, fail("tree.setxattr", errs.NoSpace, "%d bytes of attributes, the limit is %d", n.XattrSize, meta.MaxXattrsV2)
	}
	u.stamp().Xattred(&n.Attr, n.XattrSize > 0)
	changed(n)
	return &meta.EmptyResult{}, nil
}

// addACL stores an ACL that n does not have, unless it is nil.
func (u *unit) addACL(n *node, name string, acl rules.ACL) {
	if acl != nil {
		a := xattr{Name: name, Value: bytes.Clone(acl)}
		u.putXattr(n, a)
		n.XattrSize += a.Size()
		n.Xattrs = true
	}
}

// inheritACL applies the default ACL of dir to its new child n.
func (u *unit) inheritACL(x *meta.Make, dir, n *node) error {
	if x.Mode&meta.MakeInherit == 0 || !dir.Xattrs || n.Mode&meta.ModeType == meta.ModeSymlink {
		return nil
	}
	acl, err := u.acl(u.tx, &dir.inode, meta.XattrDefaultACL)
	if acl == nil {
		return err
	}
	n.Mode = (n.Mode | x.Masked()) & (^uint32(0o777) | acl.Perm())
	if !acl.Minimal() {
		u.addACL(n, meta.XattrAccessACL, acl)
	}
	if n.IsDir() {
		u.addACL(n, meta.XattrDefaultACL, acl)
	}
	return nil
}
