package procs

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// A process that waits for a processor much longer than it runs gains nothing from several threads.
// They wake each other for every hand-off, and the runtime's monitor thread polls as long as one of
// them is runnable. With dozens of busy mounts on a host, that doubles their work, and it grows with the
// overload. So such a process uses one slot in the scheduler, and its monitor wakes rarely.

const (
	// overloadRatio is the time waited for each time run at which an overload begins.
	overloadRatio = 3

	samplePeriod, overloadedSamplePeriod = 500 * time.Millisecond, 5 * time.Second
	// The timer slack of the monitor thread, which otherwise polls every 20 us.
	monitorSlack, overloadedMonitorSlack = time.Millisecond, 10 * time.Millisecond
)

// usage is the time that threads have run, and have waited for a processor.
type usage struct{ ran, waited time.Duration }

func (u usage) isOverload() bool { return u.ran > 0 && u.waited > overloadRatio*u.ran }

var (
	started    = time.Now()
	nextSample atomic.Int64 // since started; 0 before ShareProcessors
	overloaded atomic.Bool

	sampleMu      sync.Mutex // guards the variables below, and changes of overloaded
	lastUsage     usage
	blockingUntil time.Duration // since started; see ExpectBlocking
)

// ShareProcessors is for a process of which a host may run hundreds. It slows the monitor thread
// down, and lets Overloaded adapt the scheduler. Call AddSpare too, to make up for the slower monitor.
func ShareProcessors() {
	slowMonitor(monitorSlack)
	if os.Getenv("GOMAXPROCS") == "" {
		nextSample.Store(1)
	}
}

// Overloaded reports whether the process has only one slot in the scheduler, because its host is overloaded.
// A goroutine that blocks in a system call then stops all others for 20 ms. The calls of Overloaded
// take the samples, so that an idle process needs no timer.
func Overloaded() bool {
	next := nextSample.Load()
	if next == 0 {
		return false
	}
	if now := time.Since(started); int64(now) >= next && nextSample.CompareAndSwap(next, int64(now+samplePeriod)) {
		sample(now)
	}
	return overloaded.Load()
}

// ExpectBlocking is called before a series of system calls that wait for this process itself. With one slot,
// each of those would stop all goroutines for 20 ms. So the process keeps all its slots for the next seconds.
func ExpectBlocking() {
	sampleMu.Lock()
	defer sampleMu.Unlock()
	blockingUntil = time.Since(started) + overloadedSamplePeriod
	setOverloaded(false)
}

func sample(now time.Duration) {
	sampleMu.Lock()
	defer sampleMu.Unlock()
	was, is := overloaded.Load(), now >= blockingUntil && runnableThreads() > overloadRatio*hostProcessors()
	if is && !was { // one thread waits less than many, so only the host's load ends an overload
		total := totalUsage()
		is, lastUsage = usage{total.ran - lastUsage.ran, total.waited - lastUsage.waited}.isOverload(), total
	}
	if is {
		nextSample.Store(int64(now + overloadedSamplePeriod))
	}
	setOverloaded(is)
}

func setOverloaded(is bool) {
	switch was := overloaded.Swap(is); {
	case is && !was:
		runtime.GOMAXPROCS(1)
		slowMonitor(overloadedMonitorSlack)
	case was && !is:
		AddSpare()
		slowMonitor(monitorSlack)
	}
}

// runnableThreads counts those of the whole host, or returns 0.
func runnableThreads() (n int) {
	var average string
	text, _ := os.ReadFile("/proc/loadavg")
	_, _ = fmt.Sscanf(string(text), "%s %s %s %d/", &average, &average, &average, &n)
	return n
}

// hostProcessors includes those that this process may not use, as runnableThreads does.
var hostProcessors = sync.OnceValue(func() int {
	text, _ := os.ReadFile("/proc/stat")
	return max(bytes.Count(text, []byte("\ncpu")), runtime.NumCPU())
})

// totalUsage is zero if the kernel keeps no such statistics.
func totalUsage() (total usage) {
	for _, thread := range threads() {
		var u usage
		text, _ := os.ReadFile("/proc/self/task/" + thread + "/schedstat")
		_, _ = fmt.Sscan(string(text), &u.ran, &u.waited)
		total = usage{total.ran + u.ran, total.waited + u.waited}
	}
	return total
}

// threads lists the threads of this process, oldest first.
func threads() []string {
	tasks, err := os.Open("/proc/self/task")
	if err != nil {
		return nil
	}
	defer tasks.Close()
	names, _ := tasks.Readdirnames(-1)
	return names
}

// slowMonitor sets the timer slack of the monitor, the second thread of a Go program. The threads that
// it has started have inherited its slack, and get that of the first. Without CAP_SYS_NICE nothing changes.
func slowMonitor(slack time.Duration) {
	usual, _ := os.ReadFile("/proc/self/timerslack_ns")
	for i, thread := range threads() {
		value := usual
		if i == 1 {
			value = fmt.Append(nil, slack.Nanoseconds())
		}
		_ = os.WriteFile("/proc/"+thread+"/timerslack_ns", value, 0)
	}
}

// PollLess is for a process whose calls each wait for a disk or a server. The monitor thread would take an eighth of its
// time. Call AddSpare too.
func PollLess() { slowMonitor(monitorSlack / 2) }
