package direct

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A replacement is a new inode. With only the old mode it would admit more users: the group's bits of a
// file with an ACL are the mask of that ACL, and the directory's default ACL may name further users.

// ACL returns the access ACL of a file, or nil.
func (s *Scope) ACL(ctx context.Context, file meta.Attr) ([]byte, error) {
	if !file.Xattrs {
		return nil, nil
	}
	value, err := Call[*meta.BytesResult](ctx, s, &meta.GetXattr{Ino: file.Ino, Name: meta.XattrAccessACL})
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
	s := d.scope.Sub()
	defer s.Release() // a held file would keep its space
	old, err := s.Lookup(ctx, dir, name)
	if errs.Is(err, errs.NotExist) || err == nil && !old.IsRegular() {
		return nil
	} else if err != nil {
		return err
	}
	acl, err := s.ACL(ctx, old)
	if err != nil {
		return err
	} else if acl == nil && keep == KeepOnlyACL {
		return s.removeACL(ctx, d.Ino())
	}
	return s.CopyAccess(ctx, old, acl, d.Ino())
}
