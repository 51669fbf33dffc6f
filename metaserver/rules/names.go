package rules

import (
	"fmt"
	"math"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func fail(op string, kind errs.Kind, format string, args ...any) error {
	return errs.E(op, kind, fmt.Sprintf(format, args...), nil)
}

// Later returns the timestamp that follows old: now, or old plus one nanosecond if now is
// not later.
func Later(old, now int64) int64 {
	if old == math.MaxInt64 || old < now {
		return max(old, now)
	}
	return old + 1
}

// CheckName fails with errs.Invalid or errs.NameTooLong for an invalid file name.
func CheckName(name string) error {
	if len(name) > meta.MaxName {
		return fail("rules.name", errs.NameTooLong, "name of %d bytes, the limit is %d", len(name), meta.MaxName)
	}
	if name == "" || name == "." || name == ".." {
		return fail("rules.name", errs.Invalid, "%q is not a name", name)
	}
	for i := 0; i < len(name); i++ {
		if name[i] == 0 || name[i] == '/' {
			return fail("rules.name", errs.Invalid, "name %q holds NUL or a slash", name)
		}
	}
	return nil
}

// CheckDir fails with errs.NotDir unless a is a directory.
func CheckDir(a *meta.Attr) error {
	if !a.IsDir() {
		return fail("rules.dir", errs.NotDir, "inode %d is not a directory", a.Ino)
	}
	return nil
}

// CheckLive fails with errs.NotExist if dir has been removed, and so cannot get new
// entries.
func CheckLive(dir *meta.Attr) error {
	if dir.Nlink == 0 {
		return fail("rules.dir", errs.NotExist, "directory %d was removed", dir.Ino)
	}
	return nil
}

// CheckMake validates the arguments of a Make, and returns the mode of the new inode
// before it inherits anything from its directory.
func CheckMake(x *meta.Make) (mode uint32, err error) {
	if err := CheckName(x.Name); err != nil {
		return 0, err
	}
	mode = x.Mode & (meta.ModeType | meta.ModePerm)
	switch mode & meta.ModeType {
	case 0: // in mknod(2), no type means a regular file
		return mode | meta.ModeRegular, nil
	case meta.ModeSymlink:
		return meta.ModeSymlink | 0o777, checkTarget(x.Target)
	case meta.ModeDir: // mkdir(2) takes no set-id bits; setgid is inherited
		return mode &^ (meta.ModeSetuid | meta.ModeSetgid), nil
	case meta.ModeRegular, meta.ModeFIFO, meta.ModeSocket, meta.ModeChar, meta.ModeBlock:
		return mode, nil
	}
	return 0, fail("rules.make", errs.Invalid, "file type %o", mode&meta.ModeType)
}

func checkTarget(target string) error {
	if target == "" {
		return fail("rules.make", errs.NotExist, "empty link target")
	}
	if len(target) > meta.MaxTarget {
		return fail("rules.make", errs.NameTooLong, "link target of %d bytes, the limit is %d", len(target), meta.MaxTarget)
	}
	for i := 0; i < len(target); i++ {
		if target[i] == 0 {
			return fail("rules.make", errs.Invalid, "link target holds NUL")
		}
	}
	return nil
}

// Existing handles a Make of the given mode whose name already refers to an inode of type
// typ. It returns nil if that inode is the result, and otherwise errs.IsDir or errs.Exist.
// A Make that chose its own inode number (x.Ino) is always exclusive, because its client
// has already reported that it created the file.
func Existing(x *meta.Make, mode, typ uint32) error {
	if !x.Excl && x.Ino == 0 && mode&meta.ModeType == meta.ModeRegular {
		switch typ & meta.ModeType {
		case meta.ModeRegular:
			return nil
		case meta.ModeDir:
			return fail("rules.make", errs.IsDir, "%q is a directory", x.Name)
		}
	}
	return fail("rules.make", errs.Exist, "%q exists", x.Name)
}

// Born returns the attributes of the new inode ino that x creates in dir. mode is the
// result of CheckMake. In a setgid directory, the inode gets the directory's group, and a
// subdirectory is setgid too.
func Born(dir *meta.Attr, x *meta.Make, mode uint32, ino meta.Ino, now int64) meta.Attr {
	gid := x.Cred.GID
	if dir.Mode&meta.ModeSetgid != 0 {
		gid = dir.GID
		switch {
		case mode&meta.ModeType == meta.ModeDir:
			mode |= meta.ModeSetgid
		case mode&(meta.ModeSetgid|0o010) == meta.ModeSetgid|0o010 && x.Cred.UID != 0 && x.Cred.GID != gid:
			mode &^= meta.ModeSetgid // the caller may not create a setgid program for another group
		}
	}
	a := meta.Attr{
		Ino: ino, Mode: mode, Nlink: 1, UID: x.Cred.UID, GID: gid,
		Atime: now, Mtime: now, Ctime: now, Btime: now,
	}
	switch mode & meta.ModeType {
	case meta.ModeDir:
		a.Nlink = 2
	case meta.ModeSymlink:
		a.Size = uint64(len(x.Target))
	case meta.ModeChar, meta.ModeBlock:
		a.Rdev = x.Rdev
	}
	return a
}

// Made updates dir after child was created in it.
func (s Stamp) Made(dir, child *meta.Attr) {
	if child.IsDir() {
		dir.Nlink++
	}
	dir.Size++
	s.Modify(dir)
}

// CheckLink checks a Link of n into dir. taken says whether the name exists.
func CheckLink(x *meta.Link, dir, n *meta.Attr, taken bool) error {
	switch {
	case taken:
		return fail("rules.link", errs.Exist, "%q exists", x.Name)
	case n.IsDir():
		return fail("rules.link", errs.Permission, "inode %d is a directory", n.Ino)
	case n.Nlink == 0:
		return fail("rules.link", errs.NotExist, "inode %d was removed", n.Ino)
	case n.Nlink >= meta.MaxLink:
		return fail("rules.link", errs.TooManyLinks, "inode %d has %d links", n.Ino, n.Nlink)
	}
	return CheckLive(dir)
}

// Linked updates dir and n after a new link to n was added to dir.
func (s Stamp) Linked(dir, n *meta.Attr) {
	n.Nlink++
	s.Touch(n)
	dir.Size++
	s.Modify(dir)
}

// checkSticky enforces the sticky bit: only root and the owners of the entry and of the
// directory may remove a name.
func checkSticky(cred meta.Cred, dir, n *meta.Attr) error {
	if dir.Mode&meta.ModeSticky == 0 || cred.UID == 0 || cred.UID == dir.UID || cred.UID == n.UID {
		return nil
	}
	return fail("rules.sticky", errs.Permission, "directory %d is sticky", dir.Ino)
}

// CheckUnlink checks an Unlink of n from dir.
func CheckUnlink(x *meta.Unlink, dir, n *meta.Attr) error {
	if err := checkSticky(x.Cred, dir, n); err != nil {
		return err
	}
	if n.IsDir() {
		return fail("rules.unlink", errs.IsDir, "%q is a directory", x.Name)
	}
	return nil
}

// CheckRmdir checks a Rmdir of n from dir.
func CheckRmdir(x *meta.Rmdir, dir, n *meta.Attr) error {
	if err := checkSticky(x.Cred, dir, n); err != nil {
		return err
	}
	if !n.IsDir() {
		return fail("rules.rmdir", errs.NotDir, "%q is not a directory", x.Name)
	}
	if n.Size != 0 {
		return fail("rules.rmdir", errs.NotEmpty, "%q holds %d entries", x.Name, n.Size)
	}
	return nil
}

// Unlinked updates dir and n after an Unlink or Rmdir. If that removed the last name,
// n.Nlink becomes 0.
func (s Stamp) Unlinked(dir, n *meta.Attr) {
	s.removeEntry(dir, n)
	s.Modify(dir)
}

// removeEntry is Unlinked, but leaves the times of dir unchanged.
func (s Stamp) removeEntry(dir, n *meta.Attr) {
	s.Touch(n)
	if n.IsDir() {
		dir.Nlink--
		n.Nlink = 0
	} else {
		n.Nlink--
	}
	dir.Size--
}
