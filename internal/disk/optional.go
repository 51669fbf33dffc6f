package disk

import (
	"sync/atomic"
	"time"
)

// patience is how long a caller waits for I/O that it can do without.
const patience = time.Second

// Optional runs I/O that its callers can do without, so that a hung disk does not stop them.
// The zero value is ready. Safe for concurrent use.
type Optional struct {
	overdue atomic.Int32 // calls that have outlasted their callers
}

// Do reports whether io has ended in time. If not, io may still be running, so it must not use
// the caller's memory. While such a call lasts, Do starts no other.
func (o *Optional) Do(io func()) bool {
	if o.Hung() {
		return false
	}
	done, limit := make(chan struct{}), time.NewTimer(patience)
	defer limit.Stop()
	go func() {
		defer close(done)
		io()
	}()
	select {
	case <-done:
		return true
	case <-limit.C:
	}
	o.overdue.Add(1)
	go func() {
		<-done
		o.overdue.Add(-1)
	}()
	return false
}

// Hung reports whether a call that took too long is still running.
func (o *Optional) Hung() bool { return o.overdue.Load() > 0 }
