package pathfs

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// ModeIn returns the default permissions perm of a new file, without those of the group or of other users if
// dir keeps them out. For example, 0666 becomes 0600 in a home directory of 0700, as ssh requires.
func ModeIn(dir meta.Attr, perm uint32) uint32 {
	for _, class := range []uint32{0o070, 0o007} {
		if dir.Mode&class&0o111 == 0 {
			perm &^= class
		}
	}
	return perm
}

// A replacement is a new inode. With only the old mode it would admit more users: the group's bits of a
// file with an ACL are the mask of that ACL, and the directory's default ACL may name further users.

// Inheritance says what a replacement takes from an old file without an ACL. If the old file has an ACL, the
// replacement always gets that ACL with the old owner and mode, which are part of the ACL's meaning.
type Inheritance uint8

// The choices.
const (
	InheritAll      Inheritance = iota // the owner and the mode, and that there is no ACL
	InheritACL                         // only that there is no ACL (`cp`, which copies the source's mode)
	InheritACLIfAny                    // nothing (file restore, which copies the backup's ACL)
)

// InheritAccess gives a replacement the access rules of the regular file that is at p now, if there is one.
// Call it when the content is complete, so that a chmod during a long upload counts.
func (t *Tree) InheritAccess(ctx context.Context, p Place, replacement meta.Ino) error {
	t = t.Sub()
	defer t.Release() // a held file would keep its space
	old, err := t.At(ctx, p)
	if errs.Is(err, errs.NotExist) || err == nil && !old.IsRegular() {
		return nil
	} else if err != nil {
		return err
	}
	acl, err := t.Xattr(ctx, old, meta.XattrAccessACL)
	if err == nil && (acl != nil || t.Inherit == InheritAll) {
		err = t.Do(ctx, &meta.SetAttr{Ino: replacement, Set: meta.SetUID | meta.SetGID | meta.SetMode, UID: old.UID, GID: old.GID, Mode: old.Mode & 0o777})
	}
	switch {
	case err != nil:
	case acl != nil:
		err = t.Do(ctx, &meta.SetXattr{Ino: replacement, Name: meta.XattrAccessACL, Value: acl})
	case t.Inherit != InheritACLIfAny:
		err = t.removeACL(ctx, replacement)
	}
	if err != nil || !t.InheritXattrs {
		return err
	}
	return t.EachUserXattr(ctx, old, func(name string, value []byte) error {
		return t.Do(ctx, &meta.SetXattr{Ino: replacement, Name: UserXattrPrefix + name, Value: value})
	})
}

// removeACL asks the servers only if the file has extended attributes, which few have.
func (t *Tree) removeACL(ctx context.Context, ino meta.Ino) error {
	if attr, err := t.Stat(ctx, ino); err != nil || !attr.Xattrs {
		return err
	}
	return t.RemoveXattr(ctx, ino, meta.XattrAccessACL)
}
