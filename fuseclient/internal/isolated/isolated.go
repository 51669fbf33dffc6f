//go:build linux

// Package isolated lets a FUSE daemon make system calls on its own mount.
//
// A thread that waits for a FUSE reply from its own process survives SIGKILL.
// If it shared the descriptor table, it would keep /dev/fuse open, and the
// connection, the process and all users of the mount would hang forever. So the
// daemon accesses its own mount only from isolated threads, which have a
// separate descriptor table. The device then closes when the other threads
// exit, and that ends the wait.
package isolated

import (
	"math"
	"os"
	"runtime"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// idle is the pool of idle isolated threads.
var idle = make(chan chan func(), 4)

// Run runs f on an isolated thread. f cannot use the process's
// descriptors, not even a log file's, and must close its own before it returns.
func Run(f func() error) error {
	done := make(chan error)
	var jobs chan func()
	select {
	case jobs = <-idle:
	default:
		jobs = make(chan func())
		go worker(jobs, make(chan struct{}))
		jobs <- func() { done <- unshareDescriptors() }
		if err := <-done; err != nil {
			close(jobs)
			return err
		}
	}
	jobs <- func() { done <- f() }
	err := <-done
	select {
	case idle <- jobs:
	default:
		close(jobs)
	}
	return err
}

// Outside lets an isolated thread call f, which needs the process's descriptors.
func Outside(f func()) {
	var done sync.WaitGroup
	done.Go(f) // no other goroutine runs on a locked thread
	done.Wait()
}

// worker runs jobs on one locked thread. Go terminates that thread with
// the goroutine and starts no other threads from it. locked is closed once the
// goroutine has locked a thread.
func worker(jobs <-chan func(), locked chan<- struct{}) {
	runtime.LockOSThread()
	close(locked)
	if unix.Gettid() == unix.Getpid() { // avoid the main thread, whose table /proc/self/fd shows
		defer runtime.UnlockOSThread()
		other := make(chan struct{})
		go worker(jobs, other)
		<-other
		return
	}
	for job := range jobs {
		job()
	}
}

// unshareDescriptors gives this thread its own descriptor table. It keeps only
// the standard streams and the descriptors that may belong to the Go runtime's
// poller, which any thread uses when it sets a timer or starts a garbage
// collection.
func unshareDescriptors() error {
	time.Sleep(time.Nanosecond) // the first timer creates the poller
	const table = "/proc/thread-self/fd/"
	if err := unix.CloseRange(math.MaxUint32, math.MaxUint32, unix.CLOSE_RANGE_UNSHARE); err != nil {
		return os.NewSyscallError("close_range", err)
	}
	all, err := os.ReadDir(table)
	for _, e := range all {
		fd, _ := strconv.Atoi(e.Name())
		to, linkErr := os.Readlink(table + e.Name())
		if linkErr == nil && fd > unix.Stderr && to != "anon_inode:[eventpoll]" && to != "anon_inode:[eventfd]" {
			_ = unix.Close(fd) // only a copy: the original's owner sees any error
		}
	}
	return err
}
