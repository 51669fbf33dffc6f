// Package dataconn is a connection for block data, with or without TLS.
//
// It can be detached from Go's network poller. For each exchange, the poller wakes two or three
// threads that have nothing to do, which takes longer than a read or a sync of a fast disk.
// The price is a thread, and a slot in Go's scheduler, for each goroutine that waits.
package dataconn

import (
	"bufio"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"agentdrive/internal/rpc"
	"agentdrive/internal/spin"
)

// Conn belongs to one goroutine. Others may call Close, but not during Detach or Attach.
type Conn struct {
	net.Conn // TLS, or else socket
	In       *bufio.Reader
	socket   *socket
}

// New takes over a connection of package rpc.
func New(conn net.Conn, readBuffer int) *Conn {
	s := &socket{Conn: conn}
	c := &Conn{Conn: s, socket: s}
	if secured, ok := conn.(*tls.Conn); ok {
		if beneath, ok := secured.NetConn().(*rpc.Socket); ok {
			s.Conn, beneath.Conn, c.Conn = beneath.Conn, s, secured
		}
	}
	c.In = bufio.NewReaderSize(c.Conn, readBuffer)
	return c
}

// Close ends the call in progress. Frames have a length, so TLS need not announce the end.
func (c *Conn) Close() error { return c.socket.Close() }

// Detach makes calls wait in the kernel, and reports whether that is possible.
func (c *Conn) Detach() bool {
	c.socket.Conn = toBlocking(c.socket.Conn)
	return c.Detached()
}

// Detached reports whether calls wait in the kernel.
func (c *Conn) Detached() bool {
	_, ok := c.socket.Conn.(*blockingConn)
	return ok
}

// Attach returns a detached connection to the poller.
func (c *Conn) Attach() error {
	conn, err := c.socket.Conn.(*blockingConn).toPolled()
	if err == nil {
		c.socket.Conn = conn
	}
	return err
}

// Poll may wait briefly for input without sleeping, if the connection is detached.
func (c *Conn) Poll(gate *spin.Gate, limit time.Duration) {
	if conn, ok := c.socket.Conn.(*blockingConn); ok && c.In.Buffered() == 0 {
		// The caller's read reports a closed connection.
		_ = conn.raw.Control(func(fd uintptr) { gate.AwaitReadable(int(fd), limit) })
	}
}

// WriteBuffers writes all buffers with few system calls. It changes the list.
func (c *Conn) WriteBuffers(buffers net.Buffers) (err error) {
	if _, secured := c.Conn.(*tls.Conn); secured {
		return c.socket.gather(func() error { return writeRecords(c.Conn, buffers) })
	}
	if conn, ok := c.socket.Conn.(*blockingConn); ok {
		_, err = conn.writeBuffers(buffers)
	} else {
		_, err = buffers.WriteTo(c.socket.Conn)
	}
	return err
}

// recordSize is the most data in a TLS record.
const recordSize = 16 << 10

var recordWriters = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, recordSize) }}

// writeRecords joins small buffers. TLS makes a record of each write, and a read returns at most
// one record, so the peer would not see that several frames have arrived together.
func writeRecords(secured net.Conn, buffers net.Buffers) error {
	w := recordWriters.Get().(*bufio.Writer)
	defer recordWriters.Put(w)
	w.Reset(secured)
	defer w.Reset(nil)
	if _, err := buffers.WriteTo(w); err != nil {
		return err
	}
	return w.Flush()
}

// gatherSize is how much of a frame's TLS records is written at once.
const gatherSize = 256 << 10

var gatherBuffers = sync.Pool{New: func() any { return new([gatherSize]byte) }}

// socket can gather writes.
type socket struct {
	net.Conn
	gathered []byte // nil outside gather
}

func (s *socket) gather(write func() error) error {
	buffer := gatherBuffers.Get().(*[gatherSize]byte)
	s.gathered = buffer[:0]
	err := write()
	if err == nil {
		err = s.flush()
	}
	s.gathered = nil
	gatherBuffers.Put(buffer)
	return err
}

func (s *socket) Write(p []byte) (int, error) {
	if s.gathered == nil {
		return s.Conn.Write(p)
	}
	if len(s.gathered)+len(p) > gatherSize {
		if err := s.flush(); err != nil {
			return 0, err
		}
	}
	s.gathered = append(s.gathered, p...)
	return len(p), nil
}

func (s *socket) flush() error {
	_, err := s.Conn.Write(s.gathered)
	s.gathered = s.gathered[:0]
	return err
}
