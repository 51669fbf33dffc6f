package kernel

import (
	"encoding/binary"
	"errors"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// self is how this process gets at inodes of the file system that it serves, for a
// probe. It keeps no descriptor, which would keep the mount from ending.
type self struct {
	dev    string // as in mountinfo
	dir    string // the mount point; "": it has none here
	barred bool   // it lets in the users of another namespace only
}

// open returns an O_PATH descriptor of an inode that a thread is asking about.
func (s self) open(t caller, ino meta.Ino, node uint64) (fd int, err error) {
	if call, ok := t.systemCall(); ok { // read(2) and its kin name it first
		if fd, ok := s.reopen(t, call.args[0], ino); ok {
			return fd, nil
		}
	}
	if fd, err = s.byHandle(t, node); err == nil {
		return fd, nil
	}
	for number := range uint64(searched) {
		if fd, ok := s.reopen(t, number, ino); ok {
			return fd, nil
		}
	}
	return -1, err
}

// searched is how many of a thread's descriptors are tried at most.
const searched = 256

// reopen opens what a descriptor of the thread leads to, if that is the inode.
func (s self) reopen(t caller, number uint64, ino meta.Ino) (fd int, ok bool) {
	fd, err := unix.Open(t.path("fd/"+strconv.FormatUint(number, 10)), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, false
	}
	if st, err := statx(fd, unix.AT_STATX_DONT_SYNC); err == nil && st.Ino == uint64(ino) && fusemount.DeviceName(&st) == s.dev {
		return fd, true
	}
	shut(fd)
	return -1, false
}

// fileIDIno64Gen is FILEID_INO64_GEN, the type of FUSE's file handles: the halves of a
// node id, and a generation.
const fileIDIno64Gen = 0x81

// byHandle opens a node without a path, and so without the lock of any directory, which
// the thread may hold. It needs CAP_DAC_READ_SEARCH.
func (s self) byHandle(t caller, node uint64) (fd int, err error) {
	dir, err := s.anyDir(t)
	if err != nil {
		return -1, err
	}
	defer shut(dir)
	var handle [12]byte
	binary.NativeEndian.PutUint32(handle[0:], uint32(node>>32))
	binary.NativeEndian.PutUint32(handle[4:], uint32(node))
	if node != rootNode { // whose generation is 0
		binary.NativeEndian.PutUint32(handle[8:], generation)
	}
	fd, err = unix.OpenByHandleAt(dir, unix.NewFileHandle(fileIDIno64Gen, handle[:]), unix.O_PATH|unix.O_CLOEXEC)
	return fd, os.NewSyscallError("open_by_handle_at", err)
}

// anyDir opens a directory of the file system, where this process or the thread has it
// mounted.
func (s self) anyDir(t caller) (fd int, err error) {
	if s.dir != "" {
		if fd, err = s.openDir("/", s.dir, 0); err == nil {
			return fd, nil
		}
	}
	table, listErr := os.ReadFile(t.path("mountinfo"))
	for _, m := range fusemount.ParseMountinfo(table) {
		if m.Device != s.dev {
			continue
		}
		if fd, err = s.openDir(t.path("root"), m.Dir, resolveCached); err == nil {
			return fd, nil
		}
	}
	return -1, errs.E("kernel.self", errs.NotExist, "no mount of the drive is within reach", errors.Join(err, listErr))
}

// resolveCached is RESOLVE_CACHED: a path that a sandbox has laid out is walked without
// asking any file system, and without waiting for a lock.
const resolveCached = 0x20

// openDir opens dir below root, if it is of this file system. A sandbox may have put
// anything there: it is looked at before it is opened.
func (s self) openDir(root, dir string, resolve uint64) (fd int, err error) {
	const look = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC
	top, err := unix.Open(root, look, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: root, Err: err}
	}
	defer shut(top)
	how := unix.OpenHow{Flags: look, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS | resolve}
	found, err := unix.Openat2(top, dir, &how)
	if errors.Is(err, unix.EAGAIN) { // any mount on this host at the same moment causes it
		found, err = unix.Openat2(top, dir, &how)
	}
	if err != nil {
		return -1, &os.PathError{Op: "openat2", Path: dir, Err: err}
	}
	defer shut(found)
	if dev, err := fusemount.DeviceOf(found); err != nil || dev != s.dev {
		return -1, errs.E("kernel.self", errs.Stale, "something else is at "+dir, err)
	}
	fd, err = unix.Openat(found, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	return fd, os.NewSyscallError("openat", err)
}

// shut closes a directory or an O_PATH descriptor. These flush nothing, and cannot fail.
func shut(fd int) { _ = unix.Close(fd) }

// statx returns the attributes of a descriptor; sync is one of AT_STATX_*.
func statx(fd, sync int) (st unix.Statx_t, err error) {
	err = unix.Statx(fd, "", unix.AT_EMPTY_PATH|sync, unix.STATX_BASIC_STATS, &st)
	return st, os.NewSyscallError("statx", err)
}
