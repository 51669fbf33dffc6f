package archive

import (
	"cmp"
	"fmt"
	"io/fs"
	"path"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/sys"
)

// attributes are what an entry has besides its content.
type attributes struct {
	mode               fs.FileMode
	modified, accessed time.Time
	xattrs             map[string]string
}

// withPath passes a path for the system calls that os.Root lacks. They must not follow
// a symbolic link in its last element.
func (x *extractor) withPath(name string, use func(path string) error) error {
	parent, err := x.root.OpenFile(path.Dir(name), unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer parent.Close()
	return use(fmt.Sprintf("/proc/self/fd/%d/%s", parent.Fd(), path.Base(name)))
}

func (x *extractor) setAttributes(name string, a attributes) error {
	return x.withPath(name, func(path string) error {
		if err := x.setXattrs(path, a.xattrs); err != nil {
			return err
		}
		if a.mode&fs.ModeSymlink == 0 {
			if err := x.root.Chmod(name, x.permissions(name, a.mode)); err != nil {
				return err
			}
		}
		times := []unix.Timespec{timespec(cmp.Or(a.accessed, a.modified)), timespec(a.modified)}
		return unix.UtimesNanoAt(unix.AT_FDCWD, path, times, unix.AT_SYMLINK_NOFOLLOW)
	})
}

func timespec(t time.Time) unix.Timespec {
	if t.IsZero() {
		return unix.Timespec{Nsec: sys.UtimeOmit}
	}
	return unix.Timespec{Sec: t.Unix(), Nsec: int64(t.Nanosecond())}
}

func (x *extractor) permissions(name string, mode fs.FileMode) fs.FileMode {
	kept := mode & (fs.ModePerm | fs.ModeSticky)
	switch {
	case x.exact && name == ".": // archives are often made in a private temporary directory
		return kept | 0o755
	case x.exact:
		return kept
	case mode.IsDir():
		return kept | 0o700
	}
	return kept | 0o400
}

// finishDirectories runs last: a new entry would change the time of its directory, and
// inherit its default ACL.
func (x *extractor) finishDirectories() error {
	for name, a := range x.directories {
		if info, err := x.root.Lstat(name); err != nil || !info.IsDir() {
			continue // a later entry has replaced it
		}
		if err := x.setAttributes(name, a); err != nil {
			return classify(describeEntry(name), err)
		}
	}
	return nil
}
