package kernel

import (
	"path"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// FUSE has no message that raises an inotify event. But the kernel raises IN_MODIFY
// after it has set a file's mtime alone. So this process sets one that no file can
// have, and answers its own SETATTR without changing anything.

// eventTime is that mtime in seconds, far outside the range of a drive's timestamps.
const eventTime = -0x4164_4576_656e

func raisesEvent(in *fuse.SetAttrIn) bool {
	return in.Valid&setAny&^fuse.FATTR_CTIME == fuse.FATTR_MTIME && int64(in.Mtime) == eventTime
}

// RaiseEvents raises IN_MODIFY for files and directories, by their paths below the
// mount point. For a path that is gone, the event is about its directory.
func (m *Mount) RaiseEvents(paths []string) error {
	return runIsolated(func() error {
		root, err := m.conn.self.openDir("/", m.cfg.Dir, 0)
		if err != nil {
			return err
		}
		defer closeFD(root)
		raised := map[string]bool{}
		for _, name := range paths {
			for name = path.Clean(name); !raised[name]; name = path.Dir(name) {
				raised[name] = true
				if raiseEvent(root, name) != unix.ENOENT {
					break
				}
			}
		}
		return nil
	})
}

func raiseEvent(root int, name string) error {
	// On another file system the call would really set the time, so the path
	// must not leave this one.
	fd, err := unix.Openat2(root, name, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	})
	if err != nil {
		return err
	}
	defer closeFD(fd)
	return unix.UtimesNanoAt(fd, "", []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Sec: eventTime}}, unix.AT_EMPTY_PATH)
}
