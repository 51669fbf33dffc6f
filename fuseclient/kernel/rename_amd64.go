//go:build linux

package kernel

import "golang.org/x/sys/unix"

// The numbers of rename(2) and open(2), which newer architectures lack.
const oldRename, oldOpen = unix.SYS_RENAME, unix.SYS_OPEN

var olderPathCalls = []int{
	unix.SYS_OPEN, unix.SYS_CREAT, unix.SYS_MKDIR, unix.SYS_RMDIR, unix.SYS_UNLINK, unix.SYS_RENAME, unix.SYS_RENAMEAT,
	unix.SYS_LINK, unix.SYS_SYMLINK, unix.SYS_READLINK, unix.SYS_ACCESS,
}
