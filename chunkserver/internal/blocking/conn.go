// Package blocking takes a socket out of Go's network poller. For each exchange, the poller
// wakes two or three threads that have nothing to do, which a volume's flush cannot afford.
// The price is a thread for each goroutine that waits.
package blocking

import (
	"cmp"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Conn is a connection whose calls wait in the kernel. Only Close may be called concurrently.
type Conn struct {
	net.Conn // closed; it provides the addresses
	file     *os.File
	raw      syscall.RawConn

	readDeadline, writeDeadline time.Time
}

// Convert replaces a plain socket with a Conn, and closes the original. If that is not
// possible, as with TLS, it returns the original.
func Convert(conn net.Conn) net.Conn {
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
	c := &Conn{Conn: conn, file: os.NewFile(uintptr(fd), "socket")}
	c.raw, _ = c.file.SyscallConn()
	return c
}

// retry repeats a call that does not block, and waits for event in between.
func (c *Conn) retry(event int16, deadline time.Time, call func(fd int) error) (err error) {
	closed := c.raw.Control(func(fd uintptr) {
		for err = call(int(fd)); err == unix.EAGAIN; err = call(int(fd)) {
			var timeout *unix.Timespec
			if !deadline.IsZero() {
				timeout = new(unix.NsecToTimespec(int64(max(time.Until(deadline), 0))))
			}
			var ready int
			ready, err = unix.Ppoll([]unix.PollFd{{Fd: int32(fd), Events: event}}, timeout, nil)
			if ready <= 0 && err != unix.EINTR {
				err = cmp.Or(err, os.ErrDeadlineExceeded)
				return
			}
		}
	})
	return cmp.Or(closed, err)
}

// Read implements net.Conn.
func (c *Conn) Read(p []byte) (n int, err error) {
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
func (c *Conn) Write(p []byte) (int, error) { return c.WriteBuffers(net.Buffers{p}) }

// WriteBuffers writes all buffers, with one system call if they fit the socket. It changes the list.
func (c *Conn) WriteBuffers(buffers net.Buffers) (n int, err error) {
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
func (c *Conn) Close() error {
	// The peer may have gone already.
	_ = c.raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_RDWR) })
	return c.file.Close()
}

// SyscallConn implements syscall.Conn.
func (c *Conn) SyscallConn() (syscall.RawConn, error) { return c.raw, nil }

// SetDeadline applies to later calls.
func (c *Conn) SetDeadline(t time.Time) error {
	c.readDeadline, c.writeDeadline = t, t
	return nil
}

// SetReadDeadline applies to later calls.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.readDeadline = t
	return nil
}

// SetWriteDeadline applies to later calls.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline = t
	return nil
}
