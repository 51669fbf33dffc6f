// Package pacedconn adds acknowledgements from end to end to a connection through proxies, where TCP
// sees only the first hop. They limit the bytes in flight, and tell a slow link from a dead one.
//
// Both ends send frames, in big-endian order:
//
//	length of the data, u32 | bytes of data received so far, u64 | data
package pacedconn

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/internal/flight"
)

const (
	headerSize = 12
	heartbeat  = 500 * time.Millisecond
	// patienceTrips round trips are added to the patience, because TCP takes several to repair a loss.
	patienceTrips = 40
)

var errSilent = errors.New("the peer has gone silent")

// Conn needs one goroutine that always reads, as in gRPC, because acknowledgements arrive between the data.
type Conn struct {
	net.Conn
	start    time.Time
	patience time.Duration

	in       *bufio.Reader
	unread   int // of the current frame
	received atomic.Uint64
	heard    atomic.Bool // since the last heartbeat
	ackDue   chan struct{}

	buffer chan []byte // whoever has taken it may write a frame

	mu      sync.Mutex // guards the fields below; leaf
	changed sync.Cond
	window  flight.Window
	sent    uint64
	err     error
	closed  chan struct{}
}

// New takes over conn, and closes it once the peer has been silent for longer than patience.
func New(conn net.Conn, patience time.Duration) *Conn {
	c := &Conn{Conn: conn, start: time.Now(), patience: patience, in: bufio.NewReader(conn), ackDue: make(chan struct{}, 1), closed: make(chan struct{})}
	c.changed.L, c.buffer = &c.mu, make(chan []byte, 1)
	c.buffer <- nil
	go c.acknowledge()
	go c.watch()
	return c
}

// Window returns the bytes that may be in flight.
func (c *Conn) Window() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.window.Limit()
}

// Age returns the time since New.
func (c *Conn) Age() time.Duration { return time.Since(c.start) }

// Read also takes the peer's acknowledgements.
func (c *Conn) Read(p []byte) (int, error) {
	for c.unread == 0 {
		var header [headerSize]byte
		if _, err := io.ReadFull(c.in, header[:]); err != nil {
			return 0, c.fail(err)
		}
		c.heard.Store(true)
		c.unread = int(binary.BigEndian.Uint32(header[:]))
		c.mu.Lock()
		c.window.Acked(c.Age(), binary.BigEndian.Uint64(header[4:]))
		c.changed.Broadcast()
		c.mu.Unlock()
	}
	n, err := c.in.Read(p[:min(len(p), c.unread)])
	if err != nil {
		return n, c.fail(err)
	}
	c.heard.Store(true)
	c.received.Add(uint64(n))
	if c.unread -= n; c.unread == 0 {
		c.requestAck()
	}
	return n, nil
}

// Write is for one goroutine at a time.
func (c *Conn) Write(p []byte) (done int, _ error) {
	for done < len(p) {
		n, err := c.awaitWindow(len(p) - done)
		if err == nil {
			err = c.writeFrame(p[done:][:n])
		}
		if err != nil {
			return done, err
		}
		done += n
	}
	return done, nil
}

// awaitWindow returns the size of the next frame, which then counts as sent.
func (c *Conn) awaitWindow(most int) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.err == nil && c.window.IsFull() {
		c.changed.Wait()
	}
	n := min(most, c.window.FrameSize())
	c.sent += uint64(n)
	c.window.Sent(c.Age(), c.sent, n)
	return n, c.err
}

func (c *Conn) writeFrame(data []byte) error {
	frame := binary.BigEndian.AppendUint32(<-c.buffer, uint32(len(data)))
	frame = append(binary.BigEndian.AppendUint64(frame, c.received.Load()), data...)
	defer func() { c.buffer <- frame[:0] }()
	if _, err := c.Conn.Write(frame); err != nil {
		return c.fail(err)
	}
	return nil
}

func (c *Conn) requestAck() {
	select {
	case c.ackDue <- struct{}{}:
	default:
	}
}

func (c *Conn) acknowledge() {
	for {
		select {
		case <-c.ackDue:
			_ = c.writeFrame(nil) // it closes the connection
		case <-c.closed:
			return
		}
	}
}

// watch counts heartbeats rather than time, so that a pause of this process is not held against the peer.
func (c *Conn) watch() {
	ticker := time.NewTicker(heartbeat)
	defer ticker.Stop()
	for silent := time.Duration(0); ; {
		select {
		case <-ticker.C:
		case <-c.closed:
			return
		}
		c.requestAck()
		silent += heartbeat
		if c.heard.Swap(false) {
			silent = 0
		}
		c.mu.Lock()
		limit := c.patience + patienceTrips*min(c.window.RoundTrip(), heartbeat)
		c.mu.Unlock()
		if silent > limit {
			_ = c.fail(errSilent) // Read reports it
		}
	}
}

// fail closes the connection, and returns the first reason for that.
func (c *Conn) fail(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
		close(c.closed)
		c.changed.Broadcast()
		_ = c.Conn.SetReadDeadline(c.start)
		go c.Conn.Close() // TLS waits for a silent peer
	}
	return c.err
}

// Close does not wait for the peer.
func (c *Conn) Close() error {
	_ = c.fail(net.ErrClosed)
	return nil
}
