package kernel

import "golang.org/x/sys/unix"

// oldRename is the number of rename(2), which newer architectures lack.
const oldRename = unix.SYS_RENAME

var olderPathCalls = []int{
	unix.SYS_OPEN, unix.SYS_CREAT, unix.SYS_MKDIR, unix.SYS_RMDIR, unix.SYS_UNLINK, unix.SYS_RENAME, unix.SYS_RENAMEAT,
	unix.SYS_LINK, unix.SYS_SYMLINK, unix.SYS_READLINK, unix.SYS_ACCESS,
}
