package vminit

import (
	"time"

	"golang.org/x/sys/unix"
)

// correctClock slews the clock toward the host's, by up to 0.5 ms a second. It steps only
// forward: a request that was delayed must not set the clock back.
func correctClock(host time.Time) error {
	behind := time.Until(host)
	if behind > time.Second {
		now := unix.NsecToTimeval(host.UnixNano())
		if err := unix.Settimeofday(&now); err != nil {
			return err
		}
		behind = 0
	}
	_, err := unix.Adjtimex(&unix.Timex{Modes: unix.ADJ_OFFSET_SINGLESHOT, Offset: behind.Microseconds()})
	return err
}
