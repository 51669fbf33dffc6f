package kernel

import (
	"math"
	"os"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// A thread that waits for a reply of its own process outlives SIGKILL. If it shared the
// table of descriptors, that would keep the device open, and the connection, the process
// and all who use the mount would hang for good. So probes run on threads that have a
// table apart: the device closes with the other threads, and that ends their wait.

// idleApart holds such threads between their jobs.
var idleApart = make(chan chan func(), maxProbes)

// apart runs f on such a thread. f sees no descriptor of the process, a log file's
// included, and must close its own before it returns.
func apart(f func() error) error {
	done := make(chan error)
	var jobs chan func()
	select {
	case jobs = <-idleApart:
	default:
		jobs = make(chan func())
		go workApart(jobs, make(chan struct{}))
		jobs <- func() { done <- shedDescriptors() }
		if err := <-done; err != nil {
			close(jobs)
			return err
		}
	}
	jobs <- func() { done <- f() }
	err := <-done
	select {
	case idleApart <- jobs:
	default:
		close(jobs)
	}
	return err
}

// workApart runs jobs on one thread. Go ends it with the goroutine that keeps it locked,
// and starts no others from it. locked is closed when it has one.
func workApart(jobs <-chan func(), locked chan<- struct{}) {
	runtime.LockOSThread()
	close(locked)
	if unix.Gettid() == unix.Getpid() { // /proc/self/fd is that of the first thread
		defer runtime.UnlockOSThread()
		other := make(chan struct{})
		go workApart(jobs, other)
		<-other
		return
	}
	for job := range jobs {
		job()
	}
}

// shedDescriptors leaves this thread with the standard streams and with what may be the
// runtime's poller, which any thread uses that sets a timer or starts a collection.
func shedDescriptors() error {
	time.Sleep(time.Nanosecond) // the poller is made with the first timer
	const table = "/proc/thread-self/fd/"
	if err := unix.CloseRange(math.MaxUint32, math.MaxUint32, unix.CLOSE_RANGE_UNSHARE); err != nil {
		return os.NewSyscallError("close_range", err)
	}
	all, err := os.ReadDir(table)
	for _, e := range all {
		fd, _ := strconv.Atoi(e.Name())
		to, gone := os.Readlink(table + e.Name())
		if gone == nil && fd > unix.Stderr && to != "anon_inode:[eventpoll]" && to != "anon_inode:[eventfd]" {
			_ = unix.Close(fd) // a copy: its owner learns of errors
		}
	}
	return err
}
