package fusetransport

import (
	"errors"
	"log/slog"
	"sync"

	"golang.org/x/sys/unix"
)

// readers is the pool of goroutines that read /dev/fuse.
//
// A worker is either idle, in a read, or runs a job. One that takes a job starts
// another if none is idle, and one that finishes leaves if enough are. So the device
// is always read, however many jobs wait. See solo and dispatch for the exceptions.
type readers struct {
	dev     *device
	handler Handler
	log     *slog.Logger
	maxIdle int
	workers *sync.WaitGroup
	*buffers

	mu      sync.Mutex // guards the fields below; leaf
	idle    int
	busy    int // workers that run a job
	solo    solo
	reads   openReads
	stopped bool

	overloaded  func() bool // procs.Overloaded, except in tests
	dispatching bool
}

func (p *readers) start(h Handler) {
	p.handler = h
	p.blocking()
}

func (p *readers) stop() (idle int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
	return p.idle
}

func (p *readers) isStopped() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stopped
}

func (p *readers) ensureReaderLocked() {
	if p.idle == 0 && !p.stopped {
		p.idle++
		goWork(p.workers, p.work)
	}
}

// work is a worker. It begins counted as idle.
func (p *readers) work() {
	for {
		var job Job
		var err error
		if p.dev.poll < 0 || !p.overloaded() {
			job, err = p.next()
		} else if !p.becomeDispatcher() {
			return
		} else if err = p.dispatch(); err == nil {
			continue
		}
		if err != nil {
			p.mu.Lock()
			p.idle--
			p.mu.Unlock()
			p.handler.Ended(err)
			return
		}
		p.leaveIdle(job)
		job.Run()
		if !p.becomeIdle() {
			return
		}
	}
}

func (p *readers) leaveIdle(job Job) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle--
	p.busy++
	if p.dev.spin > 0 {
		p.solo.note(job.Origin())
	}
	if p.solo.active() {
		p.watchSolo()
	} else {
		p.ensureReaderLocked()
	}
}

func (p *readers) becomeIdle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.busy--
	if p.idle >= p.maxIdle || p.idle > 0 && p.solo.active() {
		return false
	}
	p.idle++
	return true
}

// next reads until there is a job to run.
func (p *readers) next() (Job, error) {
	p.mu.Lock()
	alone := p.solo.active() && p.idle == 1
	p.mu.Unlock()
	poll := func(buf []byte) (n, from int, err error) {
		n, from, err = p.dev.pollRead(buf)
		alone = n > 0 // after a FORGET, poll again
		return n, from, err
	}
	for alone {
		if job, err := p.take(poll); job != nil || err != nil {
			return job, err
		}
	}
	for {
		p.dev.await()
		if job, err := p.take(p.dev.read); job != nil || err != nil {
			return job, err
		}
	}
}

// take reads one message. It returns nil, nil if there is nothing to run.
func (p *readers) take(read func([]byte) (n, from int, err error)) (Job, error) {
	buf := p.getReadBuf()
	defer p.putReadBuf(buf)
	round := p.beginRead()
	defer p.endRead(round)
	if p.isStopped() {
		return nil, unix.ENODEV
	}
	n, fd, err := read(buf.bytes)
	switch {
	case err != nil:
		return nil, err
	case p.isStopped():
		return nil, unix.ENODEV // closing the device answers the request
	case n == 0:
		return nil, nil // another worker was faster
	}
	return p.handler.Accept(buf.bytes[:n], Replier{p, fd, buf}), nil
}

// Replier is the way back to the kernel for one request: the descriptor that it was
// read from. Any goroutine may reply, at any time.
type Replier struct {
	pool *readers
	fd   int
	from *readBuffer // has the message during Accept
}

// Buffer returns n bytes in which to build the reply, and a function that frees them.
func (r Replier) Buffer(n int) ([]byte, func()) { return r.pool.replyBuf(n) }

// Send reports whether the kernel took the reply.
func (r Replier) Send(reply []byte) bool { return r.SendPieces([][]byte{reply}) }

// SendPieces is Send for a reply that is not contiguous in memory.
func (r Replier) SendPieces(reply [][]byte) bool {
	for {
		_, err := unix.Writev(r.fd, reply)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil && !isEnd(err) {
			r.pool.log.Error("fuse: reply refused by the kernel", "bytes", len(reply[0]), "err", err)
		}
		return err == nil
	}
}
