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

// monitorSlack is the timer slack of the runtime's monitor thread, in nanoseconds.
const monitorSlack = "1000000"

// SlowMonitor makes the runtime's monitor thread wake once a millisecond at most. It otherwise
// polls every 20 us while any goroutine is in a system call, which takes a sixth of the processors
// of a host with dozens of busy mounts. Call AddSpare too, to make up for its slower reaction.
//
// The monitor is the second thread of a Go program. The few threads that it starts inherit its slack.
// Without CAP_SYS_NICE nothing changes.
func SlowMonitor() {
	tasks, err := os.Open("/proc/self/task")
	if err != nil {
		return
	}
	defer tasks.Close()
	if threads, _ := tasks.Readdirnames(2); len(threads) == 2 {
		_ = os.WriteFile("/proc/"+threads[1]+"/timerslack_ns", []byte(monitorSlack), 0)
	}
}
