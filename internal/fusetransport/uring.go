package fusetransport

import (
	"encoding/binary"
	"errors"
	"os"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// From linux/io_uring.h.
const (
	setupSQE128       = 1 << 10
	setupSingleIssuer = 1 << 12
	setupDeferTaskrun = 1 << 13
	setupNoSQArray    = 1 << 16
	offsetSQEs        = 0x10000000
	enterGetEvents    = 1 << 0
	enterExtArg       = 1 << 3
	opPollAdd         = 6
	opUringCmd        = 46
	cqeSize           = 16
)

// uringParams is struct io_uring_params.
type uringParams struct {
	sqEntries, cqEntries, flags uint32
	_                           [7]uint32
	sq                          struct {
		head, tail uint32
		_          [8]uint32
	}
	cq struct {
		head, tail uint32
		_          [3]uint32
		cqes       uint32
		_          [4]uint32
	}
}

// sqe is a 128-byte struct io_uring_sqe, with struct fuse_uring_cmd_req as its command.
type sqe struct {
	opcode     uint8
	_          [3]uint8
	fd         int32
	command    uint32
	_          uint32
	addr       uint64
	len        uint32
	pollEvents uint32
	_          [3]uint64
	commitID   uint64
	queue      uint16
	_          [62]byte
}

// uring is a minimal io_uring that belongs to the thread that created it. The kernel
// delivers requests to it only while that thread is in enter.
type uring struct {
	fd         int
	params     uringParams
	ring, sqes []byte

	// The arguments of a timed wait. They are here because stacks move.
	timeout unix.Timespec
	waitArg [3]uint64 // struct io_uring_getevents_arg
}

func newUring() (*uring, error) {
	u := &uring{params: uringParams{flags: setupSQE128 | setupSingleIssuer | setupDeferTaskrun | setupNoSQArray}}
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 2, uintptr(unsafe.Pointer(&u.params)), 0)
	if errno != 0 {
		return nil, os.NewSyscallError("io_uring_setup", errno)
	}
	u.fd = int(fd)
	const prot = unix.PROT_READ | unix.PROT_WRITE
	var err error
	if u.ring, err = unix.Mmap(u.fd, 0, int(u.params.cq.cqes+u.params.cqEntries*cqeSize), prot, unix.MAP_SHARED); err == nil {
		u.sqes, err = unix.Mmap(u.fd, offsetSQEs, int(u.params.sqEntries)*int(unsafe.Sizeof(sqe{})), prot, unix.MAP_SHARED)
	}
	if err != nil {
		return nil, errors.Join(os.NewSyscallError("mmap", err), u.close())
	}
	return u, nil
}

func (u *uring) close() error {
	return errors.Join(unmap(u.ring), unmap(u.sqes), unix.Close(u.fd))
}

func unmap(b []byte) error {
	if b == nil {
		return nil
	}
	return unix.Munmap(b)
}

func (u *uring) counter(offset uint32) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&u.ring[offset]))
}

// submit returns once the kernel has started s.
func (u *uring) submit(s sqe) error {
	tail := u.counter(u.params.sq.tail)
	slot := uintptr(tail.Load() % u.params.sqEntries)
	*(*sqe)(unsafe.Pointer(&u.sqes[slot*unsafe.Sizeof(s)])) = s
	tail.Add(1)
	for {
		switch _, _, errno := unix.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(u.fd), 1, 0, 0, 0, 0); errno {
		case 0:
			return nil
		case unix.EINTR:
		case unix.EAGAIN: // no kernel memory
			time.Sleep(time.Millisecond)
		default:
			return os.NewSyscallError("io_uring_enter", errno)
		}
	}
}

// peek returns the oldest completion without consuming it.
func (u *uring) peek() (errno syscall.Errno, ok bool) {
	head := u.counter(u.params.cq.head).Load()
	if head == u.counter(u.params.cq.tail).Load() {
		return 0, false
	}
	cqe := u.ring[u.params.cq.cqes+head%u.params.cqEntries*cqeSize:]
	return syscall.Errno(max(0, -int32(binary.NativeEndian.Uint32(cqe[8:])))), true
}

// wait consumes the next completion, and returns its error if it failed. With a
// timeout it returns os.ErrDeadlineExceeded if there is none by then.
func (u *uring) wait(timeout time.Duration) error {
	u.waitArg[2] = 0
	if timeout > 0 {
		u.timeout = unix.NsecToTimespec(int64(timeout))
		u.waitArg[2] = uint64(uintptr(unsafe.Pointer(&u.timeout)))
	}
	for errno := syscall.Errno(0); ; {
		if failed, ok := u.peek(); ok {
			u.counter(u.params.cq.head).Add(1)
			if failed != 0 {
				return failed
			}
			return nil
		}
		if errno == unix.ETIME {
			return os.ErrDeadlineExceeded
		} else if errno != 0 && errno != unix.EINTR {
			return os.NewSyscallError("io_uring_enter", errno)
		}
		_, _, errno = unix.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(u.fd), 0, 1, enterGetEvents|enterExtArg,
			uintptr(unsafe.Pointer(&u.waitArg)), unsafe.Sizeof(u.waitArg))
	}
}
