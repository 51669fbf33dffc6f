package pathfs

import (
	"context"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A replacement is a new inode. With only the old mode it would admit more users: the group's bits of a
// file with an ACL are the mask of that ACL, and the directory's default ACL may name further users.

// ACL returns the access ACL of a file, or nil.
func (s *Scope) ACL(ctx context.Context, file meta.Attr) ([]byte, error) {
	return Xattr(ctx, s, file, meta.XattrAccessACL)
}

// Xattr returns an extended attribute of a file, or nil if the file does not have it.
func Xattr(ctx context.Context, s *Scope, file meta.Attr, name string) ([]byte, error) {
	if !file.Xattrs {
		return nil, nil
	}
	value, err := Call[*meta.BytesResult](ctx, s, &meta.GetXattr{Ino: file.Ino, Name: name})
	if errs.Is(err, errs.NoAttr) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return value.Data, nil
}

// CopyAccess gives a file the owner, group and permission bits of old, and acl, which may be nil.
func (s *Scope) CopyAccess(ctx context.Context, old meta.Attr, acl []byte, to meta.Ino) error {
	err := s.Do(ctx, &meta.SetAttr{Ino: to, Set: meta.SetUID | meta.SetGID | meta.SetMode, UID: old.UID, GID: old.GID, Mode: old.Mode & 0o777})
	if err != nil {
		return err
	} else if acl != nil {
		return s.Do(ctx, &meta.SetXattr{Ino: to, Name: meta.XattrAccessACL, Value: acl})
	}
	return s.removeACL(ctx, to)
}

func (s *Scope) removeACL(ctx context.Context, ino meta.Ino) error {
	if err := s.Do(ctx, &meta.RemoveXattr{Ino: ino, Name: meta.XattrAccessACL}); !errs.Is(err, errs.NoAttr) {
		return err
	}
	return nil
}

// Keep says what a draft takes from a file without an ACL.
type Keep bool

// The choices.
const (
	KeepOwnerAndMode Keep = true
	KeepOnlyACL      Keep = false // as with cp -p, the draft has its own owner and mode
)

// KeepAccess gives the draft the access rules of the regular file that has a name now, if there is one.
// Call it when the content is complete, so that a chmod during a long upload counts.
func (d *Draft) KeepAccess(ctx context.Context, dir meta.Ino, name string, keep Keep) error {
	t := d.scope.tree()
	if keep == KeepOnlyACL {
		t.Inherit = InheritACL
	}
	return t.InheritAccess(ctx, placeIn(dir, name), d.Ino())
}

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
func (t *Tree) InheritAccess(ctx context.Context, p Place, replacement meta.Ino) error {
	t = t.Sub()
	defer t.Release() // a held file would keep its space
	old, err := t.At(ctx, p)
	if errs.Is(err, errs.NotExist) || err == nil && !old.IsRegular() {
		return nil
	} else if err != nil {
		return err
	}
	acl, err := t.ACL(ctx, old)
	switch {
	case err != nil:
	case acl != nil || t.Inherit == InheritAll:
		err = t.CopyAccess(ctx, old, acl, replacement)
	case t.Inherit == InheritACL:
		err = t.removeACL(ctx, replacement)
	}
	if err != nil || !t.InheritXattrs || !old.Xattrs {
		return err
	}
	return t.copyUserXattrs(ctx, old, replacement)
}

func (t *Tree) copyUserXattrs(ctx context.Context, old meta.Attr, to meta.Ino) error {
	list, err := Call[*meta.NamesResult](ctx, t.Scope, &meta.ListXattr{Ino: old.Ino})
	if err != nil {
		return err
	}
	for _, name := range list.Names {
		if !strings.HasPrefix(name, "user.") {
			continue
		}
		value, err := Call[*meta.BytesResult](ctx, t.Scope, &meta.GetXattr{Ino: old.Ino, Name: name})
		if err == nil {
			err = t.Do(ctx, &meta.SetXattr{Ino: to, Name: name, Value: value.Data})
		}
		if err != nil && !errs.Is(err, errs.NoAttr) {
			return err
		}
	}
	return nil
}
