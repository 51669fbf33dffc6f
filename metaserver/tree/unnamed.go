package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// createUnnamed executes a Make with MakeUnnamed. The file starts as an orphan
// whose last name is empty.
func (u *unit) createUnnamed(x *meta.Make) (meta.Result, error) {
	if x.Name != "" || x.Ino != 0 || x.Mode&meta.ModeType != meta.ModeRegular {
		return nil, fail("tree.make", errs.Invalid, "an unnamed file is regular, and has neither a name nor a chosen number")
	}
	dir, err := u.loadDir(x.Parent)
	if err != nil {
		return nil, err
	}
	if err := rules.CheckLive(&dir.Attr); err != nil {
		return nil, err
	}
	n := u.addInode(dir, x, x.Mode&(meta.ModeType|meta.ModePerm), u.newIno(dir))
	if err := u.inheritACL(x, dir, n); err != nil {
		return nil, err
	}
	n.Nlink = 0
	return &meta.EntryResult{Attr: n.Attr, Created: true}, u.unlinked(n, dir, "")
}

// adopt ends the orphanhood of n if it has never had a name, and reports whether it did.
func (u *unit) adopt(n *node) (bool, error) {
	if n.Nlink != 0 || u.Version < meta.ClusterV2 {
		return false, nil
	}
	var o orphan
	if _, err := get(u.tx, u.orphanKey(n.Ino), &o); err != nil || o.Dir == 0 || o.Name != "" {
		return false, err
	}
	u.del(u.orphanKey(n.Ino))
	u.del(u.unresolvedKey(o.Since, n.Ino))
	for _, session := range o.Pins {
		u.del(u.pinKey(session, n.Ino))
	}
	return true, nil
}
