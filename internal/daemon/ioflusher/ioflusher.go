// Package ioflusher marks processes that the kernel needs in order to write back a
// volume's pages. When memory is short, an ordinary process can be made to wait for
// that writeback, which only it can finish. See PR_SET_IO_FLUSHER(2const).
package ioflusher

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Active reports whether the calling thread is an I/O flusher. It is false without
// CAP_SYS_RESOURCE, and before Linux 5.6.
func Active() bool {
	state, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0)
	return err == nil && state == 1
}

// Restart executes the program again with the state changed, because only new threads
// inherit it. Child processes do too. It returns if the state is as wanted or cannot
// be changed. Call it first in main: on the thread that has the parent's death signal,
// and before inherited descriptors are marked close-on-exec.
func Restart(active bool) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	program, err := os.Executable()
	if err != nil || Active() == active {
		return
	}
	if set(active) == nil {
		_ = unix.Exec(program, os.Args, os.Environ()) // the program may have been removed
		_ = set(!active)                              // so that Active speaks for all threads
	}
}

func set(active bool) error {
	var state uintptr
	if active {
		state = 1
	}
	return unix.Prctl(unix.PR_SET_IO_FLUSHER, state, 0, 0, 0)
}
