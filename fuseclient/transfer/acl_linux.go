package transfer

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// pathOf names an entry for the calls that take no directory.
func (d *localDir) pathOf(name string) string {
	return fmt.Sprintf("/proc/self/fd/%d/%s", d.fd(), name)
}

func (d *localDir) acl(_ context.Context, name string) ([]byte, error) {
	size, err := unix.Lgetxattr(d.pathOf(name), meta.XattrAccessACL, nil)
	if err == unix.ENODATA || err == unix.EOPNOTSUPP || err == unix.ENOENT {
		return nil, nil
	} else if err != nil {
		return nil, localError(err)
	}
	acl := make([]byte, size)
	size, err = unix.Lgetxattr(d.pathOf(name), meta.XattrAccessACL, acl)
	return acl[:max(size, 0)], localError(err)
}

// keepACL is pathfs.Tree.InheritAccess with pathfs.InheritACL, for a local file.
func (d *localDir) keepACL(ctx context.Context, name string, f *os.File) error {
	var old unix.Stat_t
	if unix.Fstatat(d.fd(), name, &old, unix.AT_SYMLINK_NOFOLLOW) != nil || old.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil
	}
	acl, err := d.acl(ctx, name)
	if err != nil {
		return err
	} else if acl == nil {
		if err = unix.Fremovexattr(int(f.Fd()), meta.XattrAccessACL); err == unix.ENODATA || err == unix.EOPNOTSUPP {
			return nil
		}
		return err
	}
	if err := f.Chown(int(old.Uid), int(old.Gid)); err != nil {
		return errs.E("", errs.Permission, "its ACL needs its present owner and group", err).WithHint("copy as its owner, or remove the file first")
	}
	return unix.Fsetxattr(int(f.Fd()), meta.XattrAccessACL, acl, 0)
}
