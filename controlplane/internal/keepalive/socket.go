package keepalive

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// pong is an unsolicited pong frame (RFC 6455, section 5.5.3). Unlike a ping it gets no answer,
// which would wake a sandbox from standby.
const pong = "\x8a\x00"

// socket is the server's end of a WebSocket. It sends pongs between the frames that are written to it.
type socket struct {
	net.Conn

	mu      sync.Mutex // guards the fields below, and writes
	header  []byte     // the incomplete header of a frame
	payload uint64     // bytes left in the frame
	timer   *time.Timer
}

func newSocket(conn net.Conn) *socket {
	s := &socket{Conn: conn}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer = time.AfterFunc(Interval, s.fill)
	return s
}

// fill stops at the first error, so also after Close.
func (s *socket) fill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.header) > 0 || s.payload > 0 {
		return
	}
	if _, err := io.WriteString(s.Conn, pong); err == nil {
		s.timer.Reset(Interval)
	}
}

func (s *socket) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := s.Conn.Write(p)
	for p = p[:n]; len(p) > 0; {
		if skipped := min(s.payload, uint64(len(p))); skipped > 0 {
			s.payload, p = s.payload-skipped, p[skipped:]
			continue
		}
		s.header, p = append(s.header, p[0]), p[1:]
		if size, complete := payloadSize(s.header); complete {
			s.header, s.payload = s.header[:0], size
		}
	}
	s.timer.Reset(Interval)
	return n, err
}

// payloadSize reads the header of a server's frame, which has no mask.
func payloadSize(header []byte) (size uint64, complete bool) {
	const size16 = 126 // the size follows in 16 bits; 127 means 64 bits
	switch {
	case len(header) == 2 && header[1] < size16:
		return uint64(header[1]), true
	case len(header) == 4 && header[1] == size16:
		return uint64(binary.BigEndian.Uint16(header[2:])), true
	case len(header) == 10:
		return binary.BigEndian.Uint64(header[2:]), true
	}
	return 0, false
}

func (s *socket) CloseWrite() error {
	if conn, ok := s.Conn.(interface{ CloseWrite() error }); ok {
		return conn.CloseWrite()
	}
	return errors.ErrUnsupported
}
