// Package procs sizes Go's scheduler for processes that must answer quickly.
package procs

import (
	"os"
	"runtime"
)

const spare = 2

var available = runtime.GOMAXPROCS(0)

// Available returns how many processors the process could use when it started.
func Available() int { return available }

// AddSpare raises GOMAXPROCS above Available, unless the environment sets it.
//
// A goroutine that blocks in a system call or computes keeps its slot in the scheduler for up
// to 20 ms. While all slots are taken, no timer fires and the network is not polled. The
// readers of /dev/fuse cause that, and so does a compaction beside a disk sync.
func AddSpare() {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(available + spare)
	}
}
