//go:build linux

package fold

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

// overlayPrefix starts the names of the extended attributes that overlayfs keeps for itself.
const overlayPrefix = "trusted.overlay."

// in returns a short path for a name in an open directory, however deep that is.
func in(dir *os.File, name string) string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), name) }

// openIn opens a directory or a regular file, and follows no symbolic link.
func openIn(dir *os.File, name string) (*os.File, error) {
	fd, err := unix.Openat(int(dir.Fd()), name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NOATIME|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}

// readXattrs returns the extended attributes of a file, without the host's SELinux label. buffer must hold the largest value.
func readXattrs(path string, buffer []byte) (map[string][]byte, error) {
	n, err := unix.Llistxattr(path, buffer)
	if err != nil || n == 0 {
		return nil, err
	}
	all := map[string][]byte{}
	for name := range strings.SplitSeq(string(buffer[:n-1]), "\x00") {
		if n, err = unix.Lgetxattr(path, name, buffer); err != nil {
			return nil, err
		}
		all[name] = bytes.Clone(buffer[:n])
	}
	delete(all, "security.selinux")
	return all, nil
}

// originIno returns the inode that an origin attribute names, or 0 if it has no file handle of FUSE.
// The handle starts with the two halves of the node ID, which is the inode number in a mount of a drive.
func originIno(origin []byte) meta.Ino {
	const magicAt, magic, typeAt, fuseType, handleAt, handleSize = 1, 0xfb, 4, 0x81, 21, 12
	if len(origin) != handleAt+handleSize || origin[magicAt] != magic || origin[typeAt] != fuseType {
		return 0
	}
	high, low := binary.NativeEndian.Uint32(origin[handleAt:]), binary.NativeEndian.Uint32(origin[handleAt+4:])
	return meta.Ino(high)<<32 | meta.Ino(low)
}

// probeWriters returns unix.EAGAIN if a file is open or mapped for writing, because Linux then grants no lease.
func probeWriters(f *os.File) error {
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
	if err == nil {
		_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	}
	return err
}
