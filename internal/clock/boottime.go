package clock

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/sys"
)

// boottime reads CLOCK_BOOTTIME without a system call. Go reads the wall clock and
// CLOCK_MONOTONIC in its own process, and no other; the system call costs 2 us, as
// much as many a step of a core.
//
// CLOCK_BOOTTIME is CLOCK_MONOTONIC plus the time spent suspended. Linux adds that
// to the wall clock in the same moment, so while the wall clock is as far ahead of
// CLOCK_MONOTONIC as it was, so is CLOCK_BOOTTIME. Only when that has changed, by a
// suspend or because somebody set the clock, is the system asked.
type boottime struct {
	read func() (wall, mono int64) // cheap
	ask  func() int64              // CLOCK_BOOTTIME itself
	seen atomic.Pointer[ahead]
}

// ahead is how far two clocks are ahead of CLOCK_MONOTONIC, in nanoseconds.
type ahead struct{ wall, boot int64 }

// jitter is how much wall and monotonic clock may differ from last time because
// one is read after the other. No suspend is shorter.
const jitter = int64(50 * time.Microsecond)

func (b *boottime) now() int64 {
	wall, mono := b.read()
	a := b.seen.Load()
	if a == nil || abs(wall-mono-a.wall) > jitter {
		a = b.look(a)
		_, mono = b.read()
	}
	return mono + a.boot
}

// look asks the system. What was known stays as long as it may be right: time must
// not go back because this goroutine lost its processor between two clocks.
func (b *boottime) look(old *ahead) *ahead {
	for {
		_, before := b.read()
		boot := b.ask()
		wall, after := b.read()
		a := &ahead{wall: wall - after, boot: boot - after}
		switch {
		case old != nil && old.boot >= boot-after && old.boot <= boot-before:
			a.boot = old.boot
		case after-before > jitter:
			continue
		}
		if !b.seen.CompareAndSwap(old, a) {
			return b.seen.Load() // all go by the same
		}
		return a
	}
}

func abs(n int64) int64 { return max(n, -n) }

// zero is where the monotonic clock of host counts from.
var zero = time.Now()

var host = boottime{
	read: func() (wall, mono int64) {
		t := time.Now()
		return t.UnixNano(), int64(t.Sub(zero))
	},
	ask: func() int64 {
		var ts unix.Timespec
		if err := unix.ClockGettime(sys.ClockBoottime, &ts); err != nil {
			panic("clock: CLOCK_BOOTTIME: " + err.Error()) // Linux has had it since 2.6.39
		}
		return ts.Nano()
	},
}
