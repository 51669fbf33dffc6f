package server

import (
	"errors"
	"os"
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

// dedicateThread takes a connection out of the network poller, if few others are.
func (s *Server) dedicateThread(c *dataconn.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed && s.dedicated < maxDedicated && !c.Detached() && c.Detach() {
		s.dedicated++
	}
}

// releaseIdleThread waits for the next request of a connection that has a thread, and takes
// the thread away if none comes soon.
func (s *Server) releaseIdleThread(c *dataconn.Conn) error {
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
