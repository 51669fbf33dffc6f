package tenants

import (
	"time"

	"agentdrive/metaserver/meta"
)

// A mount with a write log syncs on the chunk servers, and sends the leader its records later, in batches
// that nobody waits for. So such a mount is judged by the appends that it reports. For example, a batch
// of 80 records after 40 appends has a depth of 2, and its latency is that of the appends.

// appends is what the governor knows about a mount's write log.
type appends struct {
	reported meta.Syncs   // for the next Log frame
	load     LightLoad    // in this period
	usual    usualLatency // for each mount, because it includes the mount's network
}

// beginLog notes a Log frame that has arrived.
func (s *Scheduler) beginLog(now time.Duration, m *mount, last uint64, c cost) {
	a := &m.appends
	count, took := min(uint64(a.reported.Appends), c.ops), time.Duration(a.reported.Micros)*time.Microsecond
	a.reported = meta.Syncs{}
	r := request{id: last, at: now, ops: c.ops, depth: c.weight() / max(count, 1), commit: count == 0}
	m.logs = append(m.logs, r)
	m.begin(now, r)
	if count == 0 {
		return
	}
	a.load = a.load.Plus(LightLoad{Commits: int(count), Seconds: took.Seconds(), Usual: float64(a.usual) * float64(count)})
	if m.Untrusted { // its word must not slow others down
		a.load.Seconds, a.load.Usual, took = 0, 0, 0
	}
	s.noteCommit(now-took-maxPause, now, m) // the time of a slow append is no pause
}
