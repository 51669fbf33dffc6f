// Package terminal runs shells on pseudo-terminals. A session outlives its
// clients, so that they can reconnect.
package terminal

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/guest/children"
	"agentdrive/internal/errs"
)

const (
	maxSessions   = 128
	scrollback    = 64 << 10
	detachedLimit = 10 * time.Minute
	// drainPause ends the output of an exited shell whose background jobs keep the terminal open.
	drainPause = 200 * time.Millisecond
)

// Sessions are the terminals of a sandbox, by ID.
type Sessions struct {
	Children *children.Set

	mu  sync.Mutex // taken before Session.mu
	all map[string]*Session
}

// Session is one shell.
type Session struct {
	master *os.File
	shell  *children.Child
	ended  chan struct{}
	code   int // valid once ended is closed

	mu       sync.Mutex
	recent   []byte
	clients  map[*Client]bool
	detached time.Time // zero while it has clients
	expiry   *time.Timer
}

// Client is attached to a Session. A client that does not receive Output slows
// the shell down.
type Client struct {
	*Session
	// Output starts with the recent output. All of it is sent before the session ends.
	Output <-chan []byte

	output chan []byte
	gone   chan struct{}
}

// Attach joins a session, and starts shell for it if it does not exist.
func (all *Sessions) Attach(id string, shell *exec.Cmd, cols, rows uint16) (*Client, error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if s := all.all[id]; s != nil {
		s.Resize(cols, rows)
		return s.attach(), nil
	}
	if len(all.all) >= maxSessions && !all.evict() {
		return nil, errs.E("terminal", errs.Busy, fmt.Sprintf("the sandbox has %d connected terminals; close one first", maxSessions), nil)
	}
	s, err := start(all.Children, shell, cols, rows)
	if err != nil {
		return nil, err
	}
	if all.all == nil {
		all.all = map[string]*Session{}
	}
	all.all[id] = s
	client := s.attach()
	go func() {
		s.run()
		all.mu.Lock()
		defer all.mu.Unlock()
		if all.all[id] == s {
			delete(all.all, id)
		}
		close(s.ended)
	}()
	return client, nil
}

// evict hangs up the session that has been without clients longest.
func (all *Sessions) evict() bool {
	var oldest string
	var since time.Time
	for id, s := range all.all {
		s.mu.Lock()
		if !s.detached.IsZero() && (since.IsZero() || s.detached.Before(since)) {
			oldest, since = id, s.detached
		}
		s.mu.Unlock()
	}
	if !since.IsZero() {
		all.all[oldest].hangUp()
		delete(all.all, oldest)
	}
	return !since.IsZero()
}

// Close hangs up all sessions.
func (all *Sessions) Close() {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, s := range all.all {
		s.hangUp()
	}
}

func start(set *children.Set, shell *exec.Cmd, cols, rows uint16) (*Session, error) {
	blocking, tty, err := pty.Open()
	if err != nil {
		return nil, errs.E("terminal", errs.IO, "", err)
	}
	defer tty.Close()
	defer blocking.Close()
	// The library's file is in blocking mode, in which Close does not interrupt Read.
	fd, err := unix.FcntlInt(blocking.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, errs.E("terminal", errs.IO, "", err)
	}
	err = unix.SetNonblock(fd, true)
	s := &Session{master: os.NewFile(uintptr(fd), "pty"), ended: make(chan struct{}), clients: map[*Client]bool{}}
	s.Resize(cols, rows)
	shell.Stdin, shell.Stdout, shell.Stderr = tty, tty, tty
	shell.SysProcAttr.Setsid, shell.SysProcAttr.Setctty = true, true
	if user := shell.SysProcAttr.Credential; user != nil && err == nil {
		err = tty.Chown(int(user.Uid), -1)
	}
	if err == nil {
		s.shell, err = set.Start(shell)
	}
	if err != nil {
		s.master.Close()
		return nil, err
	}
	return s, nil
}

// run passes on output until the shell has exited.
func (s *Session) run() {
	defer s.hangUp()
	exited := make(chan struct{})
	go func() {
		s.code = 255
		if state, err := s.shell.Wait(); err == nil {
			if s.code = state.ExitCode(); s.code < 0 {
				s.code = 128 + int(state.Sys().(syscall.WaitStatus).Signal())
			}
		}
		close(exited)
		_ = s.master.SetReadDeadline(time.Now()) // fails only after a hangup
	}()
	for draining := false; ; {
		if draining {
			_ = s.master.SetReadDeadline(time.Now().Add(drainPause))
		}
		data := make([]byte, 4096)
		n, err := s.master.Read(data)
		if n > 0 {
			s.broadcast(data[:n])
		}
		if !draining && errors.Is(err, os.ErrDeadlineExceeded) {
			draining = true
		} else if err != nil {
			break
		}
	}
	select {
	case <-exited:
	case <-time.After(5 * time.Second): // it ignores the hangup
		s.shell.Kill()
		<-exited
	}
}

func (s *Session) broadcast(data []byte) {
	s.mu.Lock()
	s.recent = append(s.recent, data...)
	s.recent = s.recent[max(0, len(s.recent)-scrollback):]
	var clients []*Client
	for c := range s.clients {
		clients = append(clients, c)
	}
	s.mu.Unlock()
	for _, c := range clients {
		select {
		case c.output <- data:
		case <-c.gone:
		}
	}
}

func (s *Session) attach() *Client {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &Client{Session: s, output: make(chan []byte, 1), gone: make(chan struct{})}
	c.Output = c.output
	c.output <- s.recent[:len(s.recent):len(s.recent)]
	s.clients[c], s.detached = true, (time.Time{})
	if s.expiry != nil {
		s.expiry.Stop()
	}
	return c
}

// Detach leaves the session, which is hung up if nobody attaches for a while.
func (c *Client) Detach() {
	close(c.gone)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.clients, c)
	if len(c.clients) == 0 {
		c.detached = time.Now()
		select {
		case <-c.ended:
		default:
			c.expiry = time.AfterFunc(detachedLimit, c.hangUp)
		}
	}
}

// hangUp makes the kernel send SIGHUP to the shell.
func (s *Session) hangUp() { s.master.Close() }

// Write types into the terminal.
func (s *Session) Write(p []byte) (int, error) { return s.master.Write(p) }

// Resize sets the size of the terminal, unless it has been hung up.
func (s *Session) Resize(cols, rows uint16) {
	if raw, err := s.master.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: cols, Row: rows})
		})
	}
}

// Ended is closed when the shell has exited.
func (s *Session) Ended() <-chan struct{} { return s.ended }

// ExitCode is valid once Ended is closed.
func (s *Session) ExitCode() int { return s.code }
