package rules

import (
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const setKnown = meta.SetMode | meta.SetUID | meta.SetGID | meta.SetSize | meta.SetAtime |
	meta.SetMtime | meta.SetAtimeNow | meta.SetMtimeNow | meta.KillPriv

// CheckSetAttr checks the rules for ownership and size. The caller's kernel checks write
// permission and membership of the new group, which only it knows.
func CheckSetAttr(a *meta.Attr, x *meta.SetAttr) error {
	if x.Set&^setKnown != 0 {
		return fail("rules.setattr", errs.Invalid, "unknown bits %#x", x.Set&^setKnown)
	}
	if x.Set&meta.SetSize != 0 {
		switch {
		case a.IsDir():
			return fail("rules.setattr", errs.IsDir, "inode %d is a directory", a.Ino)
		case !a.IsRegular():
			return fail("rules.setattr", errs.Invalid, "inode %d is not a regular file", a.Ino)
		case x.Size > meta.MaxSize:
			return fail("rules.setattr", errs.FileTooLarge, "size %d, the limit is %d", x.Size, meta.MaxSize)
		}
	}
	if x.Cred.UID == 0 {
		return nil
	}
	if x.Set&meta.SetUID != 0 && (x.UID != a.UID || x.Cred.UID != a.UID) {
		return fail("rules.setattr", errs.Permission, "only root changes owners")
	}
	if x.Set&(meta.SetMode|meta.SetGID|meta.SetAtime|meta.SetMtime) != 0 && x.Cred.UID != a.UID {
		return fail("rules.setattr", errs.Permission, "inode %d belongs to user %d", a.Ino, a.UID)
	}
	return nil
}

// SetAttr calls CheckSetAttr and, if that passes, applies x to all attributes of a except
// Bytes. Setting the size counts as a change of content even if the size stays the same.
func (s Stamp) SetAttr(a *meta.Attr, x *meta.SetAttr) error {
	if err := CheckSetAttr(a, x); err != nil {
		return err
	}
	mtime := a.Mtime
	if x.Set&meta.SetSize != 0 {
		a.Size = x.Size
		a.DataVersion++
		mtime = s.nextMtime(a)
		if x.Cred.UID != 0 {
			dropPrivileges(x.Cred, a)
		}
	}
	if x.Set&meta.KillPriv != 0 && !a.IsDir() {
		dropPrivileges(x.Cred, a)
	}
	setOwner(x, a)
	if x.Set&meta.SetMode != 0 {
		a.Mode = a.Mode&meta.ModeType | x.Mode&meta.ModePerm
	}
	switch {
	case x.Set&meta.SetAtimeNow != 0:
		a.Atime = s.Now
	case x.Set&meta.SetAtime != 0:
		a.Atime = x.Atime
	}
	switch {
	case x.Set&meta.SetMtimeNow != 0:
		mtime = s.Now
	case x.Set&meta.SetMtime != 0:
		mtime = x.Mtime
	}
	a.Mtime = mtime
	s.Touch(a)
	return nil
}

// setOwner implements chown(2). It clears setuid and setgid on everything but directories,
// even for root.
func setOwner(x *meta.SetAttr, a *meta.Attr) {
	if x.Set&(meta.SetUID|meta.SetGID) == 0 {
		return
	}
	if !a.IsDir() {
		dropPrivileges(x.Cred, a)
	}
	if x.Set&meta.SetUID != 0 {
		a.UID = x.UID
	}
	if x.Set&meta.SetGID != 0 {
		a.GID = x.GID
	}
}

// dropPrivileges clears setuid and setgid, as an unprivileged write does. Setgid without
// group execute permission is kept if the caller is root or in the file's group.
func dropPrivileges(cred meta.Cred, a *meta.Attr) {
	a.Mode &^= meta.ModeSetuid
	if a.Mode&0o010 != 0 || (cred.UID != 0 && cred.GID != a.GID) {
		a.Mode &^= meta.ModeSetgid
	}
}

// CheckWrite fails with errs.IsDir or errs.Invalid unless a is a regular file.
func CheckWrite(a *meta.Attr) error {
	if a.IsDir() {
		return fail("rules.write", errs.IsDir, "inode %d is a directory", a.Ino)
	}
	if !a.IsRegular() {
		return fail("rules.write", errs.Invalid, "inode %d is not a regular file", a.Ino)
	}
	return nil
}

// Wrote updates the attributes, except Bytes, for a write by cred that ends at offset end.
// killPriv clears setuid and setgid, which a write by any user but root does anyway.
func (s Stamp) Wrote(a *meta.Attr, cred meta.Cred, end uint64, killPriv bool) {
	a.Size = max(a.Size, end)
	if killPriv || cred.UID != 0 {
		dropPrivileges(cred, a)
	}
	s.Modify(a)
}

// CheckXattrName fails with errs.Range, errs.Invalid or errs.Unsupported for an invalid
// name or namespace. Reads call it after they have found the inode.
func CheckXattrName(name string) error {
	if name == "" || len(name) > meta.MaxName {
		return fail("rules.xattr", errs.Range, "attribute name of %d bytes", len(name))
	}
	if strings.IndexByte(name, 0) >= 0 {
		return fail("rules.xattr", errs.Invalid, "attribute name holds NUL")
	}
	for _, space := range [...]string{"user.", "trusted.", "security."} {
		if strings.HasPrefix(name, space) {
			if len(name) == len(space) {
				return fail("rules.xattr", errs.Invalid, "attribute name %q ends with its namespace", name)
			}
			return nil
		}
	}
	return fail("rules.xattr", errs.Unsupported, "attribute namespace of %q", name)
}

// CheckXattrWrite checks whether cred may change the named extended attribute of a.
func CheckXattrWrite(cred meta.Cred, a *meta.Attr, name string) error {
	if err := CheckXattrName(name); err != nil {
		return err
	}
	switch {
	case strings.HasPrefix(name, "trusted."):
		if cred.UID != 0 {
			return fail("rules.xattr", errs.Permission, "trusted attributes are for root")
		}
	case strings.HasPrefix(name, "user."):
		if !a.IsRegular() && !a.IsDir() {
			return fail("rules.xattr", errs.Permission, "user attributes are for files and directories")
		}
		if a.IsDir() && a.Mode&meta.ModeSticky != 0 && cred.UID != 0 && cred.UID != a.UID {
			return fail("rules.xattr", errs.Permission, "directory %d is sticky", a.Ino)
		}
	}
	return nil
}

// Xattred updates a after a change of its extended attributes. left says whether it still
// has any.
func (s Stamp) Xattred(a *meta.Attr, left bool) {
	a.Xattrs = left
	s.Touch(a)
}
