package dataconn

import (
	"cmp"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/sys"
)

// blockingConn is a connection whose calls wait in the kernel. Only Close may be called concurrently.
type blockingConn struct {
	net.Conn // closed; it provides the addresses
	file     *os.File
	raw      syscall.RawConn

	readDeadline, writeDeadline time.Time
}

// toBlocking replaces a plain socket with a blockingConn, and closes the original. If that is not
// possible, it returns the original.
func toBlocking(conn net.Conn) net.Conn {
	switch conn.(type) {
	case *net.UnixConn, *net.TCPConn:
	default:
		return conn
	}
	raw, err := conn.(syscall.Conn).SyscallConn()
	if err != nil {
		return conn
	}
	var fd int
	if raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) }) != nil || err != nil {
		return conn
	}
	// These cannot fail on an open descriptor. NewFile gives only non-blocking ones to the poller.
	_ = conn.Close()
	_ = unix.SetNonblock(fd, false)
	c := &blockingConn{Conn: conn, file: os.NewFile(uintptr(fd), "socket")}
	c.raw, _ = c.file.SyscallConn()
	return c
}

// toPolled is the inverse of toBlocking.
func (c *blockingConn) toPolled() (net.Conn, error) {
	conn, err := net.FileConn(c.file)
	if err == nil {
		_ = c.file.Close() // conn has a copy of the descriptor
	}
	return conn, err
}

// retry repeats a call that does not block, and waits for event in between.
func (c *blockingConn) retry(event int16, deadline time.Time, call func(fd int) error) (err error) {
	closed := c.raw.Control(func(fd uintptr) {
		for err = call(int(fd)); err == unix.EAGAIN; err = call(int(fd)) {
			var timeout *unix.Timespec
			if !deadline.IsZero() {
				timeout = new(unix.NsecToTimespec(int64(max(time.Until(deadline), 0))))
			}
			var ready int
			ready, err = sys.Poll([]unix.PollFd{{Fd: int32(fd), Events: event}}, timeout)
			if ready <= 0 && err != unix.EINTR {
				err = cmp.Or(err, os.ErrDeadlineExceeded)
				return
			}
		}
	})
	return cmp.Or(closed, err)
}

// Read implements net.Conn.
func (c *blockingConn) Read(p []byte) (n int, err error) {
	err = c.retry(unix.POLLIN, c.readDeadline, func(fd int) (err error) {
		n, _, err = unix.Recvfrom(fd, p, unix.MSG_DONTWAIT)
		return err
	})
	if err == nil && n == 0 && len(p) > 0 {
		err = io.EOF
	}
	return max(n, 0), err
}

// Write implements net.Conn.
func (c *blockingConn) Write(p []byte) (int, error) { return c.writeBuffers(net.Buffers{p}) }

// writeBuffers writes all buffers, with one system call if they fit the socket. It changes the list.
func (c *blockingConn) writeBuffers(buffers net.Buffers) (n int, err error) {
	err = c.retry(unix.POLLOUT, c.writeDeadline, func(fd int) error {
		sent, err := unix.SendmsgBuffers(fd, buffers, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		if err != nil {
			return err
		}
		for n += sent; len(buffers) > 0; buffers = buffers[1:] {
			if sent < len(buffers[0]) {
				buffers[0] = buffers[0][sent:]
				return unix.EAGAIN
			}
			sent -= len(buffers[0])
		}
		return nil
	})
	return n, err
}

// Close also ends a call that is waiting.
func (c *blockingConn) Close() error {
	// The peer may have gone already.
	_ = c.raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_RDWR) })
	return c.file.Close()
}

// SetDeadline applies to later calls.
func (c *blockingConn) SetDeadline(t time.Time) error {
	c.readDeadline, c.writeDeadline = t, t
	return nil
}

// SetReadDeadline applies to later calls.
func (c *blockingConn) SetReadDeadline(t time.Time) error {
	c.readDeadline = t
	return nil
}

// SetWriteDeadline applies to later calls.
func (c *blockingConn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline = t
	return nil
}
