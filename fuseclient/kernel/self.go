//go:build linux

package kernel

import (
	"encoding/binary"
	"errors"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// selfAccess opens inodes of the file system that this process serves, for a
// probe. It keeps no descriptor open, because that would block an unmount.
type selfAccess struct {
	dev    string // as in mountinfo
	dir    string // the mount point; "" if there is none in this namespace
	denied bool   // the mount admits only the users of another user namespace

	content *SharedPages // set for its content mount
}

// open returns an O_PATH descriptor of the inode that a thread's request is
// about.
func (s selfAccess) open(t caller, ino meta.Ino, node uint64) (fd int, err error) {
	if s.content != nil {
		return s.content.OpenPath(ino)
	}
	if call, ok := t.systemCall(); ok { // read(2) and similar calls have the descriptor as first argument
		if fd, ok := s.reopen(t, call.args[0], ino); ok {
			return fd, nil
		}
	}
	if fd, err = s.byHandle(t, node); err == nil {
		return fd, nil
	}
	for number := range uint64(maxSearchedFDs) {
		if fd, ok := s.reopen(t, number, ino); ok {
			return fd, nil
		}
	}
	return -1, err
}

// maxSearchedFDs bounds how many of a thread's descriptors are tried.
const maxSearchedFDs = 256

// reopen opens the file behind one of the thread's descriptors, if it is the
// wanted inode.
func (s selfAccess) reopen(t caller, number uint64, ino meta.Ino) (fd int, ok bool) {
	fd, err := unix.Open(t.path("fd/"+strconv.FormatUint(number, 10)), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, false
	}
	if st, err := isolated.Statx(fd, unix.AT_STATX_DONT_SYNC); err == nil && st.Ino == uint64(ino) &&
		fusemount.DeviceName(&st) == s.dev {
		return fd, true
	}
	isolated.Close(fd)
	return -1, false
}

// fileIDIno64Gen is FILEID_INO64_GEN, the type of FUSE's file handles: the halves of a
// node id, and a generation.
const fileIDIno64Gen = 0x81

// byHandle opens a node without a path, and so without the lock of any directory, which
// the thread may hold. It needs CAP_DAC_READ_SEARCH.
func (s selfAccess) byHandle(t caller, node uint64) (fd int, err error) {
	dir, err := s.anyDir(t)
	if err != nil {
		return -1, err
	}
	defer isolated.Close(dir)
	var handle [12]byte
	binary.NativeEndian.PutUint32(handle[0:], uint32(node>>32))
	binary.NativeEndian.PutUint32(handle[4:], uint32(node))
	if node != rootNode { // the root's generation is 0
		binary.NativeEndian.PutUint32(handle[8:], generation)
	}
	fd, err = unix.OpenByHandleAt(dir, unix.NewFileHandle(fileIDIno64Gen, handle[:]), unix.O_PATH|unix.O_CLOEXEC)
	return fd, os.NewSyscallError("open_by_handle_at", err)
}

// anyDir opens any directory of the file system, through this process's or the
// thread's mounts.
func (s selfAccess) anyDir(t caller) (fd int, err error) {
	if s.dir != "" {
		if fd, err = s.openDir("/", s.dir, 0); err == nil {
			return fd, nil
		}
	}
	table, listErr := readProcFile(t.path("mountinfo"))
	for _, m := range procfs.ParseMountinfo(string(table)) {
		if m.Device != s.dev {
			continue
		}
		if fd, err = s.openDir(t.path("root"), m.Dir, resolveCached); err == nil {
			return fd, nil
		}
	}
	return -1, errs.E("kernel.self", errs.NotExist, "no mount of the drive is within reach", errors.Join(err, listErr))
}

// resolveCached is RESOLVE_CACHED. With it, a path that a sandbox controls is
// resolved without calling any file system or waiting for a lock.
const resolveCached = 0x20

// openDir opens dir below root if it belongs to this file system. A sandbox may
// have put anything at that path, so it is checked through O_PATH first.
func (s selfAccess) openDir(root, dir string, resolve uint64) (fd int, err error) {
	found, err := s.findDir(root, dir, resolve)
	if err != nil {
		return -1, err
	}
	defer isolated.Close(found)
	fd, err = unix.Openat(found, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	return fd, os.NewSyscallError("openat", err)
}

// findDir is openDir for an O_PATH descriptor.
func (s selfAccess) findDir(root, dir string, resolve uint64) (fd int, err error) {
	const look = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC
	top, err := unix.Open(root, look, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: root, Err: err}
	}
	defer isolated.Close(top)
	how := unix.OpenHow{Flags: look, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS | resolve}
	found, err := unix.Openat2(top, dir, &how)
	if errors.Is(err, unix.EAGAIN) { // any concurrent mount on this host causes it
		found, err = unix.Openat2(top, dir, &how)
	}
	if err != nil {
		return -1, &os.PathError{Op: "openat2", Path: dir, Err: err}
	}
	if dev, err := fusemount.DeviceOf(found); err != nil || dev != s.dev {
		isolated.Close(found)
		return -1, errs.E("kernel.self", errs.Stale, "something else is at "+dir, err)
	}
	return found, nil
}
