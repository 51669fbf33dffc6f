package pathfs

import (
	"context"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// UserXattrPrefix starts the names of the extended attributes that any program may set.
const UserXattrPrefix = "user."

// Xattr returns an extended attribute of a file, or nil if the file does not have it.
func (t *Tree) Xattr(ctx context.Context, file meta.Attr, name string) ([]byte, error) {
	if !file.Xattrs {
		return nil, nil
	}
	value, err := Call[*meta.BytesResult](ctx, t.Scope, &meta.GetXattr{Ino: file.Ino, Name: name})
	if errs.Is(err, errs.NoAttr) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return value.Data, nil
}

// EachUserXattr calls visit for each "user." attribute of a file, with the rest of its name and its value.
func (t *Tree) EachUserXattr(ctx context.Context, file meta.Attr, visit func(name string, value []byte) error) error {
	if !file.Xattrs {
		return nil
	}
	list, err := Call[*meta.NamesResult](ctx, t.Scope, &meta.ListXattr{Ino: file.Ino})
	if err != nil {
		return err
	}
	for _, full := range list.Names {
		name, ok := strings.CutPrefix(full, UserXattrPrefix)
		if !ok {
			continue
		}
		value, err := Call[*meta.BytesResult](ctx, t.Scope, &meta.GetXattr{Ino: file.Ino, Name: full})
		if err == nil {
			err = visit(name, value.Data)
		}
		if err != nil && !errs.Is(err, errs.NoAttr) { // errs.NoAttr if it was removed since the listing
			return err
		}
	}
	return nil
}

// RemoveXattr also succeeds if the attribute or the inode is already gone.
func (t *Tree) RemoveXattr(ctx context.Context, ino meta.Ino, name string) error {
	if err := t.Do(ctx, &meta.RemoveXattr{Ino: ino, Name: name}); !errs.Is(err, errs.NoAttr) {
		return ignoreMissing(err)
	}
	return nil
}
