package kernel

import "golang.org/x/sys/unix"

// oldRename is the number of rename(2), which newer architectures lack.
const oldRename = unix.SYS_RENAME
