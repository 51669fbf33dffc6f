package floor

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/bench/internal/aio"
)

type server struct {
	fd   int
	sums []byte // only in memory; a chunk server does not sync its page checksums either
	tls  *tls.Config
}

// Serve keeps one copy in a new file until ctx ends. The address is the path of a Unix socket, or HOST:PORT for TLS.
func Serve(ctx context.Context, path string, size int64, address string, ready func()) error {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CREAT|unix.O_EXCL|unix.O_DIRECT, 0o600)
	if err != nil {
		return fmt.Errorf("create %s for direct I/O: %w", path, err)
	}
	if err := unix.Fallocate(fd, 0, 0, size); err != nil {
		return fmt.Errorf("allocate %s: %w", path, err)
	}
	s := &server{fd: fd, sums: make([]byte, size/page*sumSize)}
	if s.tls, err = selfSigned(); err != nil {
		return err
	}
	listener, err := net.Listen(networkOf(address), address)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	ready()
	for {
		conn, err := listener.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		go func() {
			defer conn.Close() // which ends the client's mount
			if err := s.serve(conn); !errors.Is(err, io.EOF) {
				fmt.Fprintln(os.Stderr, err)
			}
		}()
	}
}

func (s *server) sumsOf(c call) []byte { return s.sums[c.offset/page*sumSize:][:c.length/page*sumSize] }

func (s *server) serve(conn net.Conn) error {
	l, err := newLink(conn, tls.Server, s.tls)
	if err != nil {
		return err
	}
	in := bufio.NewReader(l)
	if kind, err := in.Peek(1); err == nil && kind[0] == getPage {
		return s.servePages(l, in)
	}
	buffer, err := aio.Buffer(block)
	if err != nil {
		return err
	}
	defer unix.Munmap(buffer)
	for {
		c, err := readCall(in)
		if err != nil {
			return err
		}
		if c.kind == get {
			err = s.get(l, c, buffer[:c.length])
		} else {
			err = s.put(l, in, c, buffer[:c.length])
		}
		if err != nil {
			return err
		}
	}
}

// get leaves it to the client's checksums to detect a short read or write.
func (s *server) get(l *link, c call, data []byte) error {
	if _, err := unix.Pread(s.fd, data, c.offset); err != nil {
		return err
	}
	return l.send(s.sumsOf(c), data)
}

func (s *server) put(l *link, in io.Reader, c call, data []byte) error {
	if err := receive(in, s.sumsOf(c), data); err != nil {
		return err
	}
	if _, err := unix.Pwrite(s.fd, data, c.offset); err != nil {
		return err
	}
	if err := unix.Fdatasync(s.fd); err != nil {
		return err
	}
	return l.send([]byte{0})
}

// servePages gives all waiting reads to the disk with one system call, and answers them with another.
func (s *server) servePages(l *link, in *bufio.Reader) error {
	const maxBatch = 64
	queue, err := aio.New(maxBatch)
	if err != nil {
		return err
	}
	defer queue.Close()
	var batch []call
	var reply []byte
	for {
		batch, reply = batch[:0], reply[:0]
		for len(batch) == 0 || len(batch) < maxBatch && in.Buffered() >= callSize {
			c, err := readCall(in)
			if err != nil {
				return err
			}
			queue.Add(len(batch), s.fd, c.offset)
			batch = append(batch, c)
		}
		if err := queue.Submit(); err != nil {
			return err
		}
		if _, err := queue.Wait(len(batch)); err != nil {
			return err
		}
		for slot, c := range batch {
			reply = append(le.AppendUint64(reply, c.tag), s.sumsOf(c)...)
			reply = append(reply, queue.Page(slot)...)
		}
		if err := l.send(reply); err != nil {
			return err
		}
	}
}
