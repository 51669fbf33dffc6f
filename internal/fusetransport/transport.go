// Package fusetransport carries the messages of one FUSE connection over /dev/fuse. It
// decides which thread runs a request, and knows nothing of what requests mean.
package fusetransport

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/procs"
)

// Handler serves the messages of a connection. It is called concurrently.
type Handler interface {
	// Accept receives a message, which is valid only during the call. It must not
	// block. It returns nil if there is nothing to run now.
	Accept(msg []byte, to Replier) Job
	// Ended reports, perhaps more than once, that the connection is over.
	Ended(err error)
}

// Job is an accepted request.
type Job interface {
	// Run serves the request, and may block.
	Run()
	// Origin returns the requesting thread, and whether the request moves little data.
	Origin() (thread uint32, quick bool)
}

// Config of a connection.
type Config struct {
	MaxWrite    int           // bytes of a READ or WRITE
	IdleReaders int           // goroutines that wait on the device, at most
	Sparing     bool          // an idle connection holds no thread and no buffer
	Spin        time.Duration // how long a reader polls for a lone busy thread
	Yield       bool          // it yields the processor meanwhile, for requests that pass through kernel threads
	Log         *slog.Logger
}

// Conn is a FUSE connection.
type Conn struct {
	dev     *device
	readers readers
	workers sync.WaitGroup
	held    *keeper.Scope // that has copies of the descriptors, or nil
	closed  atomic.Bool

	catchUpMu sync.Mutex // otherwise calls of CatchUp could prolong each other forever
}

// New takes over fd, a mounted descriptor of /dev/fuse, also on error.
func New(fd int, cfg Config) (*Conn, error) {
	open := newDevice
	if cfg.Sparing {
		open = newSparing
	}
	dev, err := open(fd, cfg.Spin)
	if err != nil {
		return nil, err
	}
	dev.yield = cfg.Yield
	c := &Conn{dev: dev}
	c.readers = readers{dev: dev, buffers: buffersFor(cfg.MaxWrite), log: cfg.Log, maxIdle: cfg.IdleReaders, workers: &c.workers, overloaded: procs.Overloaded}
	c.readers.solo.anyThread = procs.Available() == 2
	return c, nil
}

// ReadInit returns the kernel's first message. Reply with WriteInit.
func (c *Conn) ReadInit() ([]byte, error) {
	buf := c.readers.getReadBuf()
	defer c.readers.putReadBuf(buf)
	c.dev.await()
	n, _, err := c.dev.read(buf.bytes)
	return append([]byte(nil), buf.bytes[:n]...), err
}

// WriteInit reports whether the kernel took the reply to its first message.
func (c *Conn) WriteInit(reply []byte) bool {
	return Replier{pool: &c.readers, fd: c.dev.fd}.Send(reply)
}

// Start begins to serve, after the INIT exchange.
func (c *Conn) Start(h Handler) { c.readers.start(h) }

// Blocking says that a job is about to wait, so that other requests must not queue
// behind it.
func (c *Conn) Blocking() { c.readers.blocking() }

// BlockingBriefly is Blocking, unless no other request is likely to arrive during a short wait.
func (c *Conn) BlockingBriefly() {
	if !c.readers.hasOneCaller() || c.dev.readable(0) {
		c.readers.blocking()
	}
}

// FD is the descriptor to which notifications are written.
func (c *Conn) FD() int { return c.dev.fd }

// Aborted reports whether the kernel has ended the connection, which Handler.Ended
// may not have reported yet. After Close it reports true.
func (c *Conn) Aborted() bool {
	return c.dev.ended(0) || c.closed.Load() // in this order, because Close frees the descriptor's number
}

// Aborting is Aborted for a caller whose notification the kernel has refused. Those refusals begin with
// the abort, but the device shows its end only later, so Aborting waits up to a second for that.
func (c *Conn) Aborting() bool { return c.Aborted() || c.dev.ended(time.Second) || c.closed.Load() }

// Stop makes workers leave as soon as they are idle. It returns how many may still
// be in read(2), which returns only with a request or the end of the connection.
func (c *Conn) Stop() int { return c.readers.stop() }

// Sever lets go of the device after Stop. The kernel ends the connection once the
// last worker has left.
func (c *Conn) Sever() error {
	c.held.Drop(heldDevice)
	return c.dev.sever()
}

// Wait returns when the connection is over and all jobs have returned.
func (c *Conn) Wait() { c.workers.Wait() }

// Close frees the connection, which aborts it if it is alive. No job may be running.
func (c *Conn) Close() error {
	c.Stop()
	c.Wait()
	c.held.Drop(heldDevice)
	c.closed.Store(true)
	return c.dev.close()
}

// isEnd reports whether an error of the device only says that the request or the
// connection is gone.
func isEnd(err error) bool {
	return errors.Is(err, syscall.ENOENT) || errors.Is(err, unix.ENODEV) || errors.Is(err, syscall.ENOTCONN) ||
		errors.Is(err, syscall.ECONNABORTED) || errors.Is(err, syscall.ECANCELED)
}
