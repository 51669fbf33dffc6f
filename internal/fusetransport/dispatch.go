package fusetransport

import (
	"os"

	"golang.org/x/sys/unix"
)

// On an overloaded host the process has one slot in Go's scheduler, which a worker in read(2) would
// keep. So one goroutine waits for the device in the runtime's poller, together with the network,
// and hands the jobs to others. All of them then run on one thread, and none has to wake another.

// becomeDispatcher is called by an idle worker. If there is a dispatcher already, the worker must leave.
func (p *readers) becomeDispatcher() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dispatching {
		p.idle--
		return false
	}
	p.dispatching = true
	return true
}

// dispatch reads the device until the overload or the connection ends. It counts as idle throughout.
func (p *readers) dispatch() error {
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.dispatching = false
	}()
	// The poller is woken for a descriptor as long as that is open, so it gets one of its own.
	fd, err := unix.FcntlInt(uintptr(p.dev.poll), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return p.dispatchOne()
	}
	file := os.NewFile(uintptr(fd), devicePath)
	defer file.Close()
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	waitErr := raw.Read(func(uintptr) (done bool) {
		for empty := false; !empty; {
			var job Job
			job, err = p.take(func(buf []byte) (n, from int, err error) {
				n, err = readNow(fd, buf)
				empty = err == unix.EAGAIN
				if again(err) {
					return 0, 0, nil
				}
				return n, p.dev.poll, err
			})
			p.startJob(job)
			if err != nil || job != nil && !p.overloaded() {
				return true
			}
		}
		return false
	})
	if waitErr != nil { // the poller fails at the end of the connection, and a read says why
		return p.dispatchOne()
	}
	return err
}

// dispatchOne waits for one message without the poller.
func (p *readers) dispatchOne() error {
	job, err := p.take(p.dev.read)
	p.startJob(job)
	return err
}

// startJob runs a job, if there is one.
func (p *readers) startJob(job Job) {
	if job != nil {
		goWork(p.workers, job.Run)
	}
}
