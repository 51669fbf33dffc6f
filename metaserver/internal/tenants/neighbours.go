package tenants

import "time"

// Groups on the same servers share processors and disks. So a leader with heavy mounts tells the
// others of its flood once a period, and counts their light mounts' commits with its own.

// ReportLife is how long a report from another group counts.
const ReportLife = 3 * period

// Flood says that a group has heavy mounts.
type Flood struct {
	AtFloor bool // they cannot be slowed any further
}

// LightLoad sums up the commits of light mounts in one period.
type LightLoad struct {
	Commits int
	Seconds float64 // that they took
	Usual   float64 // the seconds that they would have taken without heavy mounts
	Rate    float64 // weight per second of the busiest mount
}

// Plus returns the load of both sets of mounts.
func (l LightLoad) Plus(o LightLoad) LightLoad {
	return LightLoad{l.Commits + o.Commits, l.Seconds + o.Seconds, l.Usual + o.Usual, max(l.Rate, o.Rate)}
}

// neighbours is what other groups have reported.
type neighbours struct {
	light                              LightLoad
	lightUntil, floodUntil, floorUntil time.Duration
}

// NoteFlood takes another group's report, and returns how this group's light mounts fare.
func (s *Scheduler) NoteFlood(now time.Duration, f Flood) LightLoad {
	s.neighbours.floodUntil = now + ReportLife
	if f.AtFloor {
		s.neighbours.floorUntil = now + ReportLife
	}
	if now >= s.governor.periodStart+2*period { // nothing has happened since
		return LightLoad{}
	}
	return s.governor.last
}

// NoteLightLoad takes the sum of the other groups' answers to Output.Flood.
func (s *Scheduler) NoteLightLoad(now time.Duration, l LightLoad) {
	s.neighbours.light, s.neighbours.lightUntil = l, now+ReportLife
}

// observe starts the observation of a period.
func (n *neighbours) observe(now time.Duration) observation {
	o := observation{floodElsewhere: now < n.floodUntil, floorElsewhere: now < n.floorUntil}
	if now < n.lightUntil {
		o.lightElsewhere = n.light
	}
	return o
}
