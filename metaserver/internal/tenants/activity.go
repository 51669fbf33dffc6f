package tenants

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"agentdrive/metaserver/meta"
)

const (
	// SampleInterval is the least time between two calls of Sample.
	SampleInterval = time.Second
	// unmountedMemory is how long the counters of a drive outlive its last mount.
	unmountedMemory = 10 * time.Minute
)

// Counters are the totals of a drive or mount.
type Counters struct {
	Ops, Read, Written, Recalls uint64

	Answered uint64  // operations
	Seconds  float64 // that those took
}

func (c *Counters) add(n Counters) {
	*c = Counters{c.Ops + n.Ops, c.Read + n.Read, c.Written + n.Written, c.Recalls + n.Recalls, c.Answered + n.Answered, c.Seconds + n.Seconds}
}

// usage is what is recorded about both drives and mounts.
type usage struct {
	total      Counters
	samples    [2]Counters // total at the last two samples, the older first
	activity   meta.Activity
	recalledAt time.Duration

	limitedUntil, yieldedUntil time.Duration // the ends of the latest delays
}

func (m *mount) count(n Counters) {
	m.total.add(n)
	m.drive.total.add(n)
}

func (u *usage) slow(reason string, until time.Duration) {
	if reason == meta.SlowedByLimit {
		u.limitedUntil = until
	} else {
		u.yieldedUntil = until
	}
}

func (u *usage) sample(since, now time.Duration) {
	from, to := u.samples[0], u.total
	u.samples = [2]Counters{u.samples[1], to}
	rate := func(n uint64) float64 { return float64(n) / (now - since).Seconds() }
	u.activity = meta.Activity{
		Ops: rate(to.Ops - from.Ops), Read: rate(to.Read - from.Read), Write: rate(to.Written - from.Written), Recalls: rate(to.Recalls - from.Recalls),
		Latency: (to.Seconds - from.Seconds) / float64(max(to.Answered-from.Answered, 1)),
	}
	if u.limitedUntil > since {
		u.activity.Slowed = meta.SlowedByLimit
	} else if u.yieldedUntil > since {
		u.activity.Slowed = meta.SlowedByFairness
	}
}

// Sample computes the rates that Activity returns. It returns the drives without mounts,
// which may have been deleted.
func (s *Scheduler) Sample(now time.Duration) (unmounted []meta.DriveID) {
	since := cmp.Or(s.sampled[0], now-2*SampleInterval)
	s.sampled = [2]time.Duration{s.sampled[1], now}
	for id, d := range s.drives {
		d.sample(since, now)
		for _, m := range d.mounts {
			m.sample(since, now)
			m.forgetUnanswered(now)
			d.usedAt = now
		}
		if now > d.usedAt+unmountedMemory && !d.overdraft.exceeded(now) {
			delete(s.drives, id)
		} else if len(d.mounts) == 0 {
			unmounted = append(unmounted, id)
		}
	}
	return unmounted
}

// forgetUnanswered drops old requests: the core ignores a repetition that has crossed its reply.
func (m *mount) forgetUnanswered(now time.Duration) {
	for id, r := range m.ops {
		if now > max(r.at, m.limitedUntil)+time.Minute {
			delete(m.ops, id)
			m.depth -= r.depth
		}
	}
}

// Forget drops the counters of a drive that was deleted.
func (s *Scheduler) Forget(id meta.DriveID) {
	if d := s.drives[id]; d != nil && len(d.mounts) == 0 {
		delete(s.drives, id)
	}
}

// Activity lists the drives after the given one that are mounted or were just used, by id.
func (s *Scheduler) Activity(after meta.DriveID) (list []meta.DriveActivity) {
	for _, id := range slices.Sorted(maps.Keys(s.drives)) {
		d := s.drives[id]
		if id <= after || len(d.mounts) == 0 && d.activity == (meta.Activity{}) {
			continue
		}
		mounts := make([]meta.MountActivity, len(d.mounts))
		for i, m := range d.mounts {
			mounts[i] = meta.MountActivity{
				Session: m.Session, Workload: m.Workload, Host: m.Client.Host, Dir: m.Client.Dir, Path: m.Path, Activity: m.activity,
			}
		}
		list = append(list, meta.DriveActivity{ID: id, Name: d.name, Limits: d.limits, Activity: d.activity, Mounts: mounts})
	}
	return list
}

// Total is the Counters of a mount or, without a Session, of a drive.
type Total struct {
	Drive    string
	Session  meta.SessionID
	Workload string
	Counters
}

// DriveTotals lists the counters of the drives. Of a deleted drive and its namesake, it takes the newer.
func (s *Scheduler) DriveTotals() []Total {
	byName := map[string]Total{}
	for _, id := range slices.Sorted(maps.Keys(s.drives)) {
		d := s.drives[id]
		byName[d.name] = Total{Drive: d.name, Counters: d.total}
	}
	return slices.Collect(maps.Values(byName))
}

// MountTotals lists the counters of the mounts.
func (s *Scheduler) MountTotals() (list []Total) {
	for _, m := range s.mounts {
		list = append(list, Total{m.drive.name, m.Session, m.Workload, m.total})
	}
	return list
}
