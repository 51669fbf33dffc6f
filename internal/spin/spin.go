// Package spin rations busy polling. Waking a processor can take longer than the event
// that a thread waits for, but polling wastes time unless the event comes soon and a processor is free.
package spin

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/procs"
	"agentdrive/internal/sys"
)

const (
	maxSkips = 64
	// preempted is a delay after yielding which shows that other work needs the processor.
	preempted      = time.Millisecond
	preemptedSkips = 4
)

// spinners counts the goroutines of this process that are polling.
var spinners atomic.Int32

var maxSpinners = procs.Available() / 2

// Active returns how many goroutines are polling.
func Active() int { return int(spinners.Load()) }

// Gate guards one kind of wait. At most half of the processors poll, and a gate at which
// nothing arrived in time skips more and more polls. The zero value is ready.
type Gate struct {
	skip, backoff atomic.Int32
}

// Enter reports whether the caller may poll. It must then call Leave.
func (g *Gate) Enter() bool {
	if g.skip.Load() > 0 {
		g.skip.Add(-1)
		return false
	}
	if int(spinners.Add(1)) > maxSpinners {
		spinners.Add(-1)
		return false
	}
	return true
}

// Leave ends a poll.
func (g *Gate) Leave(found bool) {
	spinners.Add(-1)
	if found {
		g.backoff.Store(0)
		return
	}
	n := g.backoff.Load()
	g.skip.Store(n)
	g.backoff.Store(min(2*n+1, maxSkips))
}

// AwaitReadable polls a descriptor if the gate allows that, for at most limit. It yields the
// processor in between, because the thread that it waits for may need it.
func (g *Gate) AwaitReadable(fd int, limit time.Duration) (readable bool) {
	if !g.Enter() {
		return false
	}
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	start := time.Now()
	var waited time.Duration
	for ; waited < limit; waited = time.Since(start) {
		if n, _ := unix.Poll(fds, 0); n > 0 {
			readable = true
			break
		}
		sys.Yield()
	}
	g.Leave(readable)
	if waited > limit+preempted {
		g.skip.Store(max(g.skip.Load(), preemptedSkips))
	}
	return readable
}
