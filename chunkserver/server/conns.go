package server

import (
	"errors"
	"os"
	"sync"
	"time"

	"agentdrive/chunkserver/internal/dataconn"
)

const (
	// After busyCalls short calls in a row, a connection gets a thread of its own until it is idle.
	busyCalls         = 8
	dedicatedIdleTime = 200 * time.Millisecond
	// maxDedicated is low because each may occupy a slot of the scheduler. With more busy
	// connections, the network poller seldom sleeps and so costs little.
	maxDedicated = 2
)

// connSet has the open data connections. Safe for concurrent use.
type connSet struct {
	mu        sync.Mutex // guards the fields below; leaf
	open      map[*dataconn.Conn]bool
	dedicated int // those that have a thread of their own
	closed    bool
}

// serve runs talk on a goroutine of talks, and closes the connection afterwards.
func (s *connSet) serve(c *dataconn.Conn, talks *sync.WaitGroup, talk func(*dataconn.Conn)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		c.Close() // nothing was exchanged
		return
	}
	s.open[c] = true
	talks.Go(func() {
		talk(c)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.open, c)
		if c.Detached() {
			s.dedicated--
		}
		c.Close() // the peer has gone, or will call again
	})
}

func (s *connSet) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for c := range s.open {
		c.Close() // whoever reads or writes there sees it
	}
}

// dedicateThread takes a connection out of the network poller, if few others are.
func (s *connSet) dedicateThread(c *dataconn.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed && s.dedicated < maxDedicated && !c.Detached() && c.Detach() {
		s.dedicated++
	}
}

// releaseIdleThread waits for the next request of a connection that has a thread, and takes
// the thread away if none comes soon.
func (s *connSet) releaseIdleThread(c *dataconn.Conn) error {
	if err := c.SetReadDeadline(time.Now().Add(dedicatedIdleTime)); err != nil {
		return err
	}
	if _, err := c.In.Peek(1); !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	err := c.Attach()
	if err == nil {
		s.dedicated--
	}
	return err
}
