package core

// All durations are fractions of the TTL. The comments give them for the default of 15 s.

// sessionLifetime is how long a session lasts after a renewal: 16.5 s. The margin lets the
// client's leases expire first even if its clock is slow.
func (e *env) sessionLifetime() Time { return e.cfg.TTL + e.cfg.TTL/10 }

// tickInterval is the longest time between two Ticks of a leader that has sessions, and
// also how late a Tick may be before it counts as a process pause: 1 s.
func (e *env) tickInterval() Time { return e.cfg.TTL / 15 }

// responseGrace is how long work waits for an optional response of another client: 2 s.
func (e *env) responseGrace() Time { return e.cfg.TTL * 2 / 15 }

// timer maintains env.now and requests Ticks.
//
// A leader counts only the time in which it could have heard from its clients. After a
// pause (a stopped process, or a host without a free CPU) every deadline would have passed
// at once, while the renewals are still in the socket buffers. So the leader ticks at a
// fixed interval, and subtracts the delay of a late Tick from its clock. This is safe
// because clients count real time, so their leases expire no later than they do here.
type timer struct {
	*env
	paused   Time // total length of all pauses: the adapter's clock minus env.now
	nextTick Time // the requested Tick, in env.now's time; 0 if there is none
}

// advance moves env.now to the adapter's time, minus all pauses.
func (t *timer) advance(adapterNow Time) {
	now := adapterNow - t.paused
	if t.nextTick != 0 && now > t.nextTick+t.tickInterval() {
		pauseStart := max(t.now, t.nextTick)
		t.stats.Standstills++
		t.paused += now - pauseStart
		now = pauseStart
	}
	t.now = max(t.now, now)
}

// schedule requests a Tick at the deadline or after tickInterval, whichever is first,
// unless an earlier one has been requested. A deadline of 0 needs no Tick.
func (t *timer) schedule(deadline Time) {
	if deadline == 0 {
		return
	}
	if at := min(deadline, t.now+t.tickInterval()); t.nextTick == 0 || at < t.nextTick {
		t.nextTick = at
		t.emit(Timer{at + t.paused})
	}
}

// earliest returns the earlier of two deadlines, where 0 means no deadline.
func earliest(a, b Time) Time {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}
