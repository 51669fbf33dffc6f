//go:build linux

package isolated

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

// DirPath opens a directory without a request.
const DirPath = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC

// OpenRelative opens a directory's child or parent in the same mount.
func OpenRelative(dir int, name string) (fd int, err error) {
	fd, err = unix.Openat2(dir, name,
		&unix.OpenHow{Flags: DirPath, Resolve: unix.RESOLVE_NO_XDEV | unix.RESOLVE_NO_SYMLINKS})
	return fd, os.NewSyscallError("openat2", err)
}

// InodeOf returns the inode number of a descriptor, without a request.
func InodeOf(fd int) (meta.Ino, error) {
	st, err := Statx(fd, unix.AT_STATX_DONT_SYNC)
	return meta.Ino(st.Ino), err
}

// Statx returns the attributes of a descriptor; sync is one of AT_STATX_*.
func Statx(fd, sync int) (st unix.Statx_t, err error) {
	err = unix.Statx(fd, "", unix.AT_EMPTY_PATH|sync, unix.STATX_BASIC_STATS, &st)
	return st, os.NewSyscallError("statx", err)
}

// FDPath returns the path in /proc of a descriptor of this thread.
func FDPath(fd int) string { return "/proc/thread-self/fd/" + strconv.Itoa(fd) }

// Close closes a directory or O_PATH descriptor, which flushes nothing and
// cannot fail.
func Close(fd int) { _ = unix.Close(fd) }
