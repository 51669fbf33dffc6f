// Package thread runs code that enters other namespaces.
package thread

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Run runs f on a thread of its own, which ends with it: f may move the
// thread into other namespaces, and what it mounts there goes when the last
// process that uses it has gone. The goroutines that f starts stay outside.
func Run(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread never ends, and /proc/self speaks of it: hold it
			// while another one works.
			defer runtime.UnlockOSThread()
			done <- Run(f)
			return
		}
		done <- f() // still locked: the thread ends
	}()
	return <-done
}

// InNetwork is Run in a network namespace.
func InNetwork(ns *os.File, f func() error) error {
	return Run(func() error {
		if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		return f()
	})
}
