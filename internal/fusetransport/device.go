package fusetransport

import (
	"errors"
	"os"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/procs"
	"agentdrive/internal/spin"
)

const devicePath = "/dev/fuse"

// fuseDevIocClone is FUSE_DEV_IOC_CLONE, _IOR(229, 0, uint32_t).
const fuseDevIocClone = 0x8004e500

// device is an open connection of /dev/fuse.
//
// Where spinning is on there are two descriptors of the one connection: one is
// polled without blocking, on the other a reader sleeps when the poll found
// nothing for a while. A reply must be written to the descriptor its request
// was read from.
//
// A sparing device has one descriptor, which does not block: readers wait for a
// request without a thread and without a buffer.
type device struct {
	fd    int // blocking
	poll  int // non-blocking clone, or -1
	spin  time.Duration
	gate  spin.Gate
	yield bool // see Config.Yield

	// A sparing device is in an epoll instance of its own while readers wait without a thread. In the
	// runtime's poller, every request would also wake the thread that waits for the network.
	epoll *os.File
	raw   syscall.RawConn // of epoll
}

// newSparing makes a sparing device; it takes fd over, also on error.
func newSparing(fd int, spin time.Duration) (*device, error) {
	const op = "kernel.device"
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, errs.E(op, errs.IO, devicePath, errors.Join(err, unix.Close(fd)))
	}
	epoll, err := newEpoll()
	if err != nil {
		return nil, errs.E(op, errs.IO, devicePath, errors.Join(err, unix.Close(fd)))
	}
	d := &device{fd: fd, poll: -1, spin: spin, epoll: epoll}
	if d.raw, err = epoll.SyscallConn(); err != nil {
		return nil, errs.E(op, errs.IO, devicePath, errors.Join(err, d.close()))
	}
	return d, nil
}

// linger is how long a reader of a sparing device waits on a thread, which
// wakes up faster, before it waits without one; in milliseconds.
const linger = 20

// await returns when a read of a sparing device will find something, or the end
// of the connection. Other devices wait in read.
func (d *device) await() {
	if d.raw == nil {
		return
	}
	if d.readable(linger) {
		return
	}
	// An error means that the device was closed: read says so, too.
	_ = d.raw.Read(func(epoll uintptr) bool { return !d.watchUnlessReadable(int(epoll)) })
}

func newEpoll() (*os.File, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "epoll"), nil
}

// watchUnlessReadable reports whether the caller can wait for the epoll instance.
func (d *device) watchUnlessReadable(epoll int) bool {
	if d.readable(0) {
		_ = unix.EpollCtl(epoll, unix.EPOLL_CTL_DEL, d.fd, nil) // it may not have been added
		return false
	}
	err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, d.fd, &unix.EpollEvent{Events: unix.EPOLLIN})
	return err == nil || err == unix.EEXIST
}

// readable reports whether a read would return within some milliseconds.
func (d *device) readable(wait int) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(d.fd), Events: unix.POLLIN}}, wait)
	return n > 0 || err != nil && !errors.Is(err, unix.EINTR)
}

// newDevice takes fd over, also on error.
func newDevice(fd int, spin time.Duration) (*device, error) {
	d := &device{fd: fd, poll: -1, spin: spin}
	if spin == 0 {
		return d, nil
	}
	clone, err := unix.Open(devicePath, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		// Without the right to open the device again there is no spinning.
		d.spin = 0
		return d, nil
	}
	from := uint32(fd)
	if _, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(clone), fuseDevIocClone, uintptr(unsafe.Pointer(&from))); e != 0 {
		return nil, errs.E("kernel.clone", errs.IO, "second descriptor of the connection",
			errors.Join(e, unix.Close(clone), unix.Close(fd)))
	}
	d.poll = clone
	return d, nil
}

// read takes a request off the device into buf, waiting for one; a sparing
// device does not wait, and may give nothing. from is the descriptor to answer
// on. Any error means that the connection is over.
func (d *device) read(buf []byte) (n, from int, err error) {
	for {
		n, err := unix.Read(d.fd, buf)
		switch {
		case err == nil:
			return n, d.fd, nil
		case again(err):
			if d.raw != nil {
				return 0, d.fd, nil
			}
		default:
			return 0, d.fd, err
		}
	}
}

// ended reports whether the kernel has ended the connection, which a reader may not
// have heard yet. It waits that long for the end.
func (d *device) ended(wait time.Duration) bool {
	for deadline := time.Now().Add(wait); ; {
		fds := []unix.PollFd{{Fd: int32(d.fd)}} // POLLERR is always reported
		if _, err := unix.Poll(fds, int(max(0, time.Until(deadline).Milliseconds()))); !errors.Is(err, unix.EINTR) {
			return fds[0].Revents&unix.POLLERR != 0
		}
	}
}

// again reports whether a read failed for a passing reason: a signal, or a
// request that was withdrawn while it was being copied. err is the system call's own
// error, which is compared directly because every poll ends here.
func again(err error) bool {
	return err == syscall.EAGAIN || err == syscall.EINTR || err == syscall.ENOENT
}

// crowdedFor is how long no sparing device polls after too many wanted to.
const crowdedFor = 100 * time.Millisecond

var crowdedAt atomic.Pointer[time.Time]

// isCrowded reports whether so many mounts of this process are busy that polling for one of
// them would take a processor from the others.
func isCrowded() bool {
	if at := crowdedAt.Load(); at != nil && time.Since(*at) < crowdedFor {
		return true
	}
	if spin.Active() >= procs.Available()/2 {
		crowdedAt.Store(new(time.Now()))
	}
	return false
}

// pollRead is read that tries for at most d.spin, and returns 0 when nothing came.
func (d *device) pollRead(buf []byte) (n, from int, err error) {
	if d.yield {
		d.gate.AwaitReadable(d.fd, d.spin)
		return 0, 0, nil // the caller's next read finds the request, or waits
	}
	if d.raw != nil && isCrowded() || !d.gate.Enter() {
		return 0, 0, nil
	}
	defer func() { d.gate.Leave(n > 0) }()
	from = d.poll
	if d.raw != nil {
		from = d.fd
	}
	start := time.Now()
	for i := 1; ; i++ {
		if got, err := readNow(from, buf); !again(err) {
			return got, from, err
		}
		if i%16 == 0 && time.Since(start) > d.spin {
			return 0, from, nil
		}
	}
}

// readNow reads a descriptor that does not block, without telling the scheduler.
func readNow(fd int, buf []byte) (int, error) {
	n, _, errno := unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// sever lets go of the connection while the descriptors stay valid: they become
// /dev/null, so that a late reply goes nowhere. The kernel ends the connection
// once the last reader has left read(2).
func (d *device) sever() error {
	null, err := unix.Open("/dev/null", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	err = unix.Dup3(null, d.fd, unix.O_CLOEXEC)
	if d.poll >= 0 {
		err = errors.Join(err, unix.Dup3(null, d.poll, unix.O_CLOEXEC))
	}
	return errors.Join(err, unix.Close(null))
}

// close closes the descriptors; no reader may be left. The last close of a
// live connection aborts it.
func (d *device) close() error {
	err := unix.Close(d.fd)
	if d.epoll != nil {
		err = errors.Join(err, d.epoll.Close())
	}
	if d.poll >= 0 {
		err = errors.Join(err, unix.Close(d.poll))
	}
	return err
}
