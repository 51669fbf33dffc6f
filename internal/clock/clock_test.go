package clock

import (
	"testing"
	"time"
)

func TestRealMono(t *testing.T) {
	var c Real
	last := c.Mono()
	for range 10_000 {
		now := c.Mono()
		if now < last {
			t.Fatalf("went back from %d to %d", last, now)
		}
		last = now
	}
	// A real timer is not early by the clock that leases use. Both clocks
	// count nanoseconds of the same hardware.
	before := c.Mono()
	<-c.NewTimer(3 * time.Millisecond).C()
	if passed := time.Duration(c.Mono() - before); passed < 3*time.Millisecond {
		t.Errorf("a timer of 3 ms fired after %v", passed)
	}
}

func TestRealTimers(t *testing.T) {
	var c Real
	fired := make(chan struct{})
	f := c.AfterFunc(time.Hour, func() { close(fired) })
	if f.C() != nil {
		t.Error("AfterFunc has a channel")
	}
	if !f.Reset(0) {
		t.Error("Reset of a running timer says it did not run")
	}
	<-fired
	n := c.NewTimer(time.Hour)
	if !n.Stop() || n.Stop() {
		t.Error("Stop tells the wrong state")
	}
}
