package tenants

import "time"

// The order of a queue cannot protect a light mount, because a flood also takes the processors
// and disks that its commit needs. So, like Linux's io.latency, the governor watches the commits
// of light mounts, and paces the heavy ones only while those are slower than usual.
//
// Pacing keeps the servers idle for the next light commit, which is wasted if that does not come
// soon. So, like BFQ's idling, it applies only while light commits follow each other closely.
// Beside occasional commits, heavy mounts only get a window, which bounds the work ahead of a commit.

const (
	period = 100 * time.Millisecond
	// A mount is heavy for heavyMemory after it had more than lightDepth in flight, by weight.
	lightDepth  = 12
	heavyMemory = 500 * time.Millisecond
	// crowdFactor makes a drive's light mounts heavy if they outnumber another drive's by so much.
	crowdFactor = 8
	// targetInflation is the mean latency that light mounts should see, relative to the usual one.
	targetInflation = 1.4
	// minHarm is the delay of light mounts in one period that is worth slowing others for.
	minHarm = period / 32
	// minShare is the part of their rate that heavy mounts always keep.
	minShare = 1.0 / 6
	// Pacing ends after idlePeriods without light or without heavy mounts, or calmPeriods without harm.
	idlePeriods = 3
	calmPeriods = 20
	// maxPause is the longest time between two light commits that follow each other closely.
	maxPause = period / 2
	// Heavy mounts have a window of queueRecords for lightMemory after a light commit.
	queueRecords = maxFrameRecords / 2
	lightMemory  = calmPeriods * period

	shareBurst = 10 * time.Millisecond
	maxYield   = 250 * time.Millisecond // longest wait for the share
	// The window of a mount that yields.
	yieldRecords = 64
	yieldBytes   = 9 << 20
)

// behaviour is what the governor knows about a mount.
type behaviour struct {
	depth      uint64 // weight in flight
	heavyUntil time.Duration
	yields     bool // it is paced by its drive's share
	bounded    bool // it has a window of queueRecords
	lightUntil time.Duration
	appends    appends

	// In this period:
	work     uint64 // weight admitted
	commits  int
	waitTime time.Duration // for those commits
}

func (m *mount) begin(now time.Duration, r request) {
	if m.depth += r.depth; m.depth > lightDepth {
		m.heavyUntil = now + heavyMemory
	}
}

func (s *Scheduler) finish(now time.Duration, m *mount, r request) {
	if m.depth > lightDepth {
		m.heavyUntil = now + heavyMemory
	}
	m.depth -= r.depth
	m.count(Counters{Answered: r.ops, Seconds: float64(r.ops) * (now - r.at).Seconds()})
	if r.commit {
		m.commits++
		m.waitTime += now - r.at
		s.noteCommit(r.at, now, m)
	}
}

func (s *Scheduler) noteCommit(start, now time.Duration, m *mount) {
	if m.isLight(now) {
		m.lightUntil = now + lightMemory
		s.governor.run.add(start, now)
	}
}

func (m *mount) isHeavy(now time.Duration) bool { return now < m.heavyUntil || m.depth > lightDepth }

// isLight reports whether the mount waits for small commits, and not because of its drive's limits.
func (m *mount) isLight(now time.Duration) bool {
	return m.commits+m.appends.load.Commits > 0 && !m.isHeavy(now) && now >= m.limitedUntil+heavyMemory
}

// commitRun is the latest series of light commits, of any mounts, without a pause above maxPause.
type commitRun struct {
	firstStart, end time.Duration
	// steadyUntil outlasts a run, because the flood itself causes single long pauses.
	steadyUntil time.Duration
}

// add counts a run as steady once it has lasted for a period. The few commits of a single fsync take less.
func (r *commitRun) add(start, end time.Duration) {
	if start > r.end+maxPause {
		r.firstStart = start
	}
	r.end = end
	if start-r.firstStart >= period {
		r.steadyUntil = end + heavyMemory
	}
}

// observation sums up a period. Rates are weight per second.
type observation struct {
	light     LightLoad // without Usual
	appends   LightLoad // to the write logs of light mounts
	heavyRate float64   // of the drive whose heavy mounts did most
	anyHeavy  bool
	anyLight  bool // within lightMemory

	// In other groups:
	lightElsewhere                 LightLoad
	floodElsewhere, floorElsewhere bool
}

// govern ends a period, if one is over.
func (s *Scheduler) govern(now time.Duration) {
	g := &s.governor
	elapsed := now - g.periodStart
	if elapsed < period {
		return
	}
	g.periodStart = now
	o, heavy := s.observe(now, elapsed)
	atFloor := g.update(o)
	if o.anyHeavy {
		s.out.Flood = &Flood{AtFloor: atFloor}
	}
	for _, m := range s.mounts {
		if yields := g.share > 0 && (heavy[m] || m.yields && g.last.Commits+o.lightElsewhere.Commits == 0); yields != m.yields {
			m.yields, s.due = yields, 0
		}
		m.bounded = heavy[m] && o.anyLight
		s.updateWindow(m)
		m.drive.share.Rate = g.share
		if m.isLight(now) {
			m.appends.usual.learn(m.appends.load, o, atFloor)
		}
		m.work, m.commits, m.waitTime, m.appends.load = 0, 0, 0, LightLoad{}
	}
}

// observe also returns the mounts that should yield to the light ones.
func (s *Scheduler) observe(now, elapsed time.Duration) (o observation, heavy map[*mount]bool) {
	o = s.neighbours.observe(now)
	lightMounts, fewest := map[*drive]int{}, len(s.mounts)
	for _, m := range s.mounts {
		if m.isLight(now) {
			lightMounts[m.drive]++
		}
	}
	for _, n := range lightMounts {
		fewest = min(fewest, n)
	}
	heavy, heavyRates := map[*mount]bool{}, map[*drive]float64{}
	for _, m := range s.mounts {
		rate, siblings := float64(m.work)/elapsed.Seconds(), lightMounts[m.drive]
		switch {
		case m.isHeavy(now) || siblings >= crowdFactor*fewest:
			o.anyHeavy = true
			// Mounts that share files wait for each other, so slowing one would not help the others.
			if shares := now < m.recalledAt+heavyMemory; !shares || len(lightMounts) > min(siblings, 1) || o.lightElsewhere.Commits > 0 {
				heavy[m] = true
				heavyRates[m.drive] += rate
				o.heavyRate = max(o.heavyRate, heavyRates[m.drive])
			}
		case now < m.lightUntil && !m.yields:
			o.anyLight = true
			if m.isLight(now) && now < s.governor.run.steadyUntil {
				o.light = o.light.Plus(LightLoad{Commits: m.commits, Seconds: m.waitTime.Seconds(), Rate: rate})
				o.appends = o.appends.Plus(m.appends.load)
			}
		}
	}
	return o, heavy
}

// governor finds the largest share that keeps light mounts near their usual latency.
type governor struct {
	periodStart time.Duration
	usual       usualLatency
	share       float64   // weight per second for the heavy mounts of each drive; 0 is unlimited
	unpaced     float64   // what they did without pacing
	idle, calm  int       // periods in a row
	last        LightLoad // of this group, in the period before
	run         commitRun
}

// update reports whether the heavy mounts had their smallest share.
func (g *governor) update(o observation) (atFloor bool) {
	if g.share == 0 {
		g.unpaced = (g.unpaced + o.heavyRate) / 2
	}
	g.unpaced = max(g.unpaced, o.heavyRate)
	floor := max(g.unpaced*minShare, o.light.Rate, o.lightElsewhere.Rate)
	atFloor = g.share > 0 && g.share <= floor
	g.usual.learn(o.light, o, atFloor)
	o.light.Usual = float64(g.usual) * float64(o.light.Commits)
	g.last = o.light.Plus(o.appends)
	light := g.last.Plus(o.lightElsewhere)
	if light.Commits == 0 || o.heavyRate == 0 {
		if g.idle++; g.idle >= idlePeriods {
			g.share = 0
		}
		return atFloor
	}
	latency, target := light.Seconds, max(light.Usual*targetInflation, light.Usual+minHarm.Seconds())
	g.idle, g.calm = 0, g.calm+1
	if latency > target {
		g.calm = 0
	}
	switch {
	case g.calm >= calmPeriods && g.share >= g.unpaced:
		g.share = 0
	case g.share > 0:
		g.share = max(min(g.share*min(max(target/latency, 0.6), 1.25), 2*g.unpaced), floor)
	case latency > target:
		g.share = max(g.unpaced*max(target/latency, 0.25), floor)
	}
	return atFloor
}

// usualLatency is the seconds of a light commit without heavy mounts; 0 if unknown.
type usualLatency float64

// learn updates the usual latency. What remains at the smallest share is not the heavy mounts' doing.
func (u *usualLatency) learn(l LightLoad, o observation, atFloor bool) {
	if l.Commits == 0 {
		return
	}
	latency := usualLatency(l.Seconds / float64(l.Commits))
	quiet, atFloor := !o.anyHeavy && !o.floodElsewhere, atFloor || o.floorElsewhere
	switch {
	case *u == 0 && (quiet || atFloor):
		*u = latency
	case latency < *u:
		*u += (latency - *u) / 4
	case quiet: // rare commits find the processors asleep, and must not set the standard for frequent ones
		*u += (min(latency, *u*2) - *u) * min(usualLatency(l.Commits)/512, 0.25)
	case atFloor:
		*u += (min(latency, *u*2) - *u) / 64
	}
}
