package sys

import (
	"errors"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The flags and numbers of the same names in package unix.
const (
	ClockBoottime  = unix.CLOCK_BOOTTIME
	MadvRemove     = unix.MADV_REMOVE
	MapPopulate    = unix.MAP_POPULATE
	MsgCmsgCloexec = unix.MSG_CMSG_CLOEXEC
	OPath          = unix.O_PATH
	OTmpfile       = unix.O_TMPFILE
	SockCloexec    = unix.SOCK_CLOEXEC
	UtimeOmit      = unix.UTIME_OMIT
)

// Fdatasync is fdatasync(2).
func Fdatasync(fd int) error { return unix.Fdatasync(fd) }

// Allocate reserves disk space for the first size bytes of a file. With keepSize, the file does not grow.
func Allocate(fd int, size int64, keepSize bool) error {
	if keepSize {
		return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, size)
	}
	return unix.Fallocate(fd, 0, 0, size)
}

// ReadCached is pread(2) for data that is in the page cache. It never waits for a disk.
func ReadCached(fd int, p []byte, off int64) (int, error) {
	return unix.Preadv2(fd, [][]byte{p}, off, unix.RWF_NOWAIT)
}

// AdviseRandom turns read-ahead off for a file.
func AdviseRandom(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_RANDOM) }

// IsLocalDisk is false for a filesystem in memory or on another host.
func IsLocalDisk(fs *unix.Statfs_t) bool {
	switch uint32(fs.Type) {
	case unix.TMPFS_MAGIC, unix.RAMFS_MAGIC, unix.FUSE_SUPER_MAGIC, unix.NFS_SUPER_MAGIC, unix.V9FS_MAGIC:
		return false
	}
	return true
}

// IsMountPoint reports whether a filesystem is mounted on a name in a directory.
func IsMountPoint(dir int, name string) bool {
	var st unix.Statx_t
	known := unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &st) == nil
	return known && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// MemoryFile creates a file in memory that has no path.
func MemoryFile(name string) (fd int, _ error) { return unix.MemfdCreate(name, unix.MFD_CLOEXEC) }

// Gettid returns the ID of the calling thread.
func Gettid() int { return unix.Gettid() }

// PidfdOpen is pidfd_open(2).
func PidfdOpen(pid, flags int) (fd int, _ error) { return unix.PidfdOpen(pid, flags) }

// Yield lets another thread use the processor.
func Yield() { unix.RawSyscallNoError(unix.SYS_SCHED_YIELD, 0, 0, 0) }

// Poll is ppoll(2) without a signal mask. A nil timeout is infinite.
func Poll(fds []unix.PollFd, timeout *unix.Timespec) (int, error) {
	return unix.Ppoll(fds, timeout, nil)
}

// PeerUID returns the user at the other end of a Unix socket.
func PeerUID(fd int) (uint32, error) {
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, err
	}
	return peer.Uid, nil
}

// SetUserTimeout ends a TCP connection whose peer leaves data unacknowledged for so long.
func SetUserTimeout(fd int, timeout time.Duration) error {
	return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
}

// LimitRetransmitPause keeps the pauses between TCP's retransmissions from growing, as far as the kernel can.
func LimitRetransmitPause(fd int, longest time.Duration) error {
	linear := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1) // the first six attempts
	err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, int(longest.Milliseconds()))
	if errors.Is(err, unix.ENOPROTOOPT) { // before Linux 6.15
		return linear
	}
	return errors.Join(linear, err)
}

// ChangeTime returns the time of a file's last change, in Unix nanoseconds.
func ChangeTime(st *syscall.Stat_t) int64 { return st.Ctim.Nano() }

// AccessTime returns the time of a file's last access.
func AccessTime(st *syscall.Stat_t) time.Time { return time.Unix(st.Atim.Unix()) }

// AdviseHugePages asks for huge pages, which a kernel may refuse.
func AdviseHugePages(memory []byte) { _ = unix.Madvise(memory, unix.MADV_HUGEPAGE) }
