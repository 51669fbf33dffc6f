package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// createUnnamed executes a Make with MakeUnnamed. The file starts as an orphan
// whose last name is empty.
func (u *unit) createUnnamed(x *meta.Make) (meta.Result, error) {
	if x.Name != "" || x.Ino != 0 && u.Version < meta.GateDrafts || x.Mode&meta.ModeType != meta.ModeRegular {
		return nil, fail("tree.make", errs.Invalid, "an unnamed file is regular, and has neither a name nor a chosen number")
	}
	dir, err := u.loadDir(x.Parent)
	if err != nil {
		return nil, err
	}
	if err := rules.CheckLive(&dir.Attr); err != nil {
		return nil, err
	}
	ino, err := u.inoFor(x, dir)
	if err != nil {
		return nil, err
	}
	n := u.addInode(dir, x, x.Mode&(meta.ModeType|meta.ModePerm), ino)
	if err := u.inheritACL(x, dir, n); err != nil {
		return nil, err
	}
	n.Nlink = 0
	return &meta.EntryResult{Attr: n.Attr, Created: true}, u.unlinked(n, dir, "")
}

// adopt ends the orphanhood of n if it has never had a name, and reports whether it did.
func (u *unit) adopt(n *node) (bool, error) {
	if n.Nlink != 0 || u.Version < meta.GateTmpfile {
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

// vacate frees the name that a Link with Replace gives to n. e is its entry, or zero.
func (u *unit) vacate(x *meta.Link, dir, n *node, e entry) error {
	if n.Nlink != 0 {
		return fail("tree.link", errs.Invalid, "inode %d has a name, so it cannot replace a file", n.Ino)
	} else if e.Ino == 0 {
		return checkCondition(x.If, nil)
	}
	old, err := u.loadEntry(e)
	if err != nil {
		return err
	}
	if err := checkCondition(x.If, old); err != nil {
		return err
	}
	if err := rules.CheckUnlink(&meta.Unlink{Cred: x.Cred, Parent: x.Parent, Name: x.Name}, &dir.Attr, &old.Attr); err != nil {
		return err
	}
	_, err = u.remove(dir, old, x.Name)
	return err
}
