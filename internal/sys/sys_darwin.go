package sys

import (
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The nearest equivalents of Linux's flags and numbers.
const (
	ClockBoottime  = unix.CLOCK_MONOTONIC // which runs on during sleep here
	MadvRemove     = unix.MADV_FREE
	MapPopulate    = 0
	MsgCmsgCloexec = 0
	OPath          = unix.O_RDONLY
	OTmpfile       = unix.O_DIRECTORY // opening fails with EISDIR, as on a Linux that lacks the flag
	SockCloexec    = 0
	UtimeOmit      = -2 // from sys/stat.h
)

// Fdatasync flushes the disk's cache too, which fsync(2) does not do here.
func Fdatasync(fd int) error {
	_, err := unix.FcntlInt(uintptr(fd), unix.F_FULLFSYNC, 0)
	return err
}

// Allocate is not supported.
func Allocate(int, int64, bool) error { return unix.ENOSYS }

// ReadCached is not supported.
func ReadCached(int, []byte, int64) (int, error) { return 0, unix.ENOSYS }

// AdviseRandom is not supported.
func AdviseRandom(int) error { return unix.ENOSYS }

// IsLocalDisk is false for a filesystem on another host.
func IsLocalDisk(fs *unix.Statfs_t) bool { return fs.Flags&unix.MNT_LOCAL != 0 }

// IsMountPoint reports whether a name in a directory is on another device.
func IsMountPoint(dir int, name string) bool {
	var parent, st unix.Stat_t
	return unix.Fstat(dir, &parent) == nil && unix.Fstatat(dir, name, &st, unix.AT_SYMLINK_NOFOLLOW) == nil && st.Dev != parent.Dev
}

// MemoryFile is not supported.
func MemoryFile(string) (fd int, _ error) { return -1, unix.ENOSYS }

// Gettid returns 0, which is no thread.
func Gettid() int { return 0 }

// PidfdOpen is not supported.
func PidfdOpen(int, int) (fd int, _ error) { return -1, unix.ENOSYS }

// Yield lets another goroutine use the processor.
func Yield() { runtime.Gosched() }

// Poll rounds the timeout up to milliseconds. A nil timeout is infinite.
func Poll(fds []unix.PollFd, timeout *unix.Timespec) (int, error) {
	if timeout == nil {
		return unix.Poll(fds, -1)
	}
	return unix.Poll(fds, int((time.Duration(timeout.Nano()) + time.Millisecond - 1).Milliseconds()))
}

// PeerUID returns the user at the other end of a Unix socket.
func PeerUID(fd int) (uint32, error) {
	peer, err := unix.GetsockoptXucred(fd, unix.SOL_LOCAL, unix.LOCAL_PEERCRED)
	if err != nil {
		return 0, err
	}
	return peer.Uid, nil
}

// SetUserTimeout ends a TCP connection whose peer leaves data unacknowledged for so long.
func SetUserTimeout(fd int, timeout time.Duration) error {
	return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_RXT_CONNDROPTIME, int(timeout.Seconds()))
}

// LimitRetransmitPause does nothing, since macOS has no such setting.
func LimitRetransmitPause(int, time.Duration) error { return nil }

// ChangeTime returns the time of a file's last change, in Unix nanoseconds.
func ChangeTime(st *syscall.Stat_t) int64 { return st.Ctimespec.Nano() }

// AccessTime returns the time of a file's last access.
func AccessTime(st *syscall.Stat_t) time.Time { return time.Unix(st.Atimespec.Unix()) }

// AdviseHugePages does nothing.
func AdviseHugePages([]byte) {}
