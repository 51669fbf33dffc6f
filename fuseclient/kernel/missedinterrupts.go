package kernel

import (
	"os"
	"strconv"
	"time"
)

// missedInterrupts schedules a check of the pending signals of slow requests.
// Over io_uring the kernel sends no FUSE_INTERRUPT for a signal that arrives
// before it has delivered the request, so the caller could not even be killed.
// Guarded by conn.mu.
type missedInterrupts struct{ armed bool }

func (m *missedInterrupts) watch(check func()) {
	if !m.armed {
		m.armed = true
		time.AfterFunc(signalPoll, check)
	}
}

// checkMissedInterrupts checks each request in flight once. The kernel reports
// any later signal itself.
func (c *conn) checkMissedInterrupts() {
	var unchecked []*request
	c.mu.Lock()
	c.missed.armed = false
	for _, req := range c.calls {
		if !req.signalsChecked && req.pid != 0 && req.interruptible() {
			req.signalsChecked = true
			unchecked = append(unchecked, req)
		}
	}
	c.mu.Unlock()
	for _, req := range unchecked {
		status, err := os.ReadFile("/proc/" + strconv.FormatUint(uint64(req.pid), 10) + "/status")
		if pending, _ := pendingSignals(status); err == nil && pending != 0 {
			c.interrupt(req.unique)
		}
	}
}

// interruptible reports whether a signal to the request's thread may cancel it.
// Writeback, FLUSH and RELEASE continue regardless of the thread that started
// them.
func (r *request) interruptible() bool { return r.op != opFlush && r.op != opRelease && !r.writeback }
