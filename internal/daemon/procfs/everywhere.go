//go:build linux

package procfs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// Everywhere reads the mounts of all mount namespaces, for those who must know what a
// container has mounted. It needs Linux 6.12, and root; others see their own
// namespace. Not safe for concurrent use.
type Everywhere struct {
	ids []uint64 // room for one call
}

// A mount namespace in struct mnt_ns_info, and the calls of nsfs that give one.
type namespaceInfo struct {
	size, mounts uint32
	id           uint64
}

const (
	getInfo = 0x8010b70a // NS_MNT_GET_INFO
	getNext = 0x8010b70b // NS_MNT_GET_NEXT
	getPrev = 0x8010b70c // NS_MNT_GET_PREV
)

// mountRequest is struct mnt_id_req.
type mountRequest struct {
	size, _             uint32
	mount, param, space uint64
}

const (
	allMounts   = ^uint64(0) // LSMT_ROOT
	mountsAtOne = 512        // ids that one call returns at most
)

// Each visits every mount by the number of its namespace and its own, which no other
// mount ever has.
func (e *Everywhere) Each(visit func(space, id uint64)) error {
	own, err := unix.Open("/proc/self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return errs.E("listmount", errs.IO, "own namespace", err)
	}
	if err := e.list(own, getInfo, visit); err != nil {
		return errors.Join(err, unix.Close(own))
	}
	return errors.Join(e.walk(own, getNext, visit), e.walk(own, getPrev, visit), unix.Close(own))
}

// walk visits the namespaces on one side of a given one.
func (e *Everywhere) walk(from int, way uintptr, visit func(space, id uint64)) error {
	for at := from; ; {
		info := namespaceInfo{size: 16}
		next, _, no := unix.Syscall(unix.SYS_IOCTL, uintptr(at), way, uintptr(unsafe.Pointer(&info)))
		if at != from {
			if err := unix.Close(at); err != nil {
				return errs.E("listmount", errs.IO, "", err)
			}
		}
		switch {
		case no == unix.ENOENT, no == unix.EPERM: // the last; or not for us
			return nil
		case no != 0:
			return errs.E("listmount", errs.IO, "next namespace", no)
		}
		at = int(next)
		if err := e.mounts(info.id, visit); err != nil {
			return errors.Join(err, unix.Close(at))
		}
	}
}

func (e *Everywhere) list(space int, call uintptr, visit func(space, id uint64)) error {
	info := namespaceInfo{size: 16}
	if _, _, no := unix.Syscall(unix.SYS_IOCTL, uintptr(space), call, uintptr(unsafe.Pointer(&info))); no != 0 {
		return errs.E("listmount", errs.Unsupported, "namespace", no)
	}
	return e.mounts(info.id, visit)
}

// mounts visits those of one namespace.
func (e *Everywhere) mounts(space uint64, visit func(space, id uint64)) error {
	if e.ids == nil {
		e.ids = make([]uint64, mountsAtOne)
	}
	for last := uint64(0); ; {
		q := mountRequest{size: uint32(unsafe.Sizeof(mountRequest{})), mount: allMounts, param: last, space: space}
		n, _, no := unix.Syscall6(unix.SYS_LISTMOUNT, uintptr(unsafe.Pointer(&q)), uintptr(unsafe.Pointer(&e.ids[0])), mountsAtOne, 0, 0, 0)
		switch {
		case no == unix.ENOENT, no == unix.EPERM: // it has just ended; or it is not for us
			return nil
		case no != 0:
			return errs.E("listmount", errs.Unsupported, fmt.Sprintf("namespace %d", space), no)
		}
		for _, id := range e.ids[:n] {
			visit(space, id)
		}
		if n < mountsAtOne {
			return nil
		}
		last = e.ids[n-1]
	}
}

// Placed is a mount as statmount(2) tells of it.
type Placed struct {
	Parent uint64 // the mount that it stands in
	Device string // of the filesystem: "0:57"
	Root   string // the directory of the filesystem that is shown
	Dir    string // mount point, as seen from the root of the namespace
}

// Places in struct statmount, and what is asked for.
const (
	statDevice = 16
	statParent = 48
	statRoot   = 104
	statPoint  = 108
	statText   = 512
	statWants  = 1 | 2 | 8 | 16 // SB_BASIC, MNT_BASIC, MNT_ROOT, MNT_POINT
)

// Stat describes a mount. errs.NotExist: it has gone.
func (e *Everywhere) Stat(space, id uint64) (Placed, error) {
	buf := make([]byte, statText+2*os.Getpagesize())
	q := mountRequest{size: uint32(unsafe.Sizeof(mountRequest{})), mount: id, param: statWants, space: space}
	_, _, no := unix.Syscall6(unix.SYS_STATMOUNT, uintptr(unsafe.Pointer(&q)), uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)), 0, 0, 0)
	runtime.KeepAlive(&q)
	switch {
	case no == unix.ENOENT:
		return Placed{}, errs.E("statmount", errs.NotExist, "", no)
	case no != 0:
		return Placed{}, errs.E("statmount", errs.IO, "", no)
	}
	n := binary.NativeEndian
	text := func(at int) string { return unix.ByteSliceToString(buf[statText+int(n.Uint32(buf[at:])):]) }
	return Placed{
		Parent: n.Uint64(buf[statParent:]), Device: fmt.Sprintf("%d:%d", n.Uint32(buf[statDevice:]), n.Uint32(buf[statDevice+4:])),
		Root: text(statRoot), Dir: text(statPoint),
	}, nil
}
