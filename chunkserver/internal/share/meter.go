package share

import (
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/pace"
)

// allowanceTTL is short enough that a recall is not held up until its holder is evicted,
// if the leader cannot reach this server.
const allowanceTTL = 5 * time.Second

// Meter counts and limits the reads of the groups whose leaders ask for it.
type Meter struct{ groups map[uint32]*group }

type group struct {
	expires time.Duration
	limits  map[uint64]*limit       // by drive
	reads   map[uint64]*chunk.Reads // by session
}

type limit struct {
	pace.Bucket
	exempt []uint64
}

// Read counts a read, unless its drive's allowance is used up.
func (m *Meter) Read(now time.Duration, o chunk.Owner, size uint64) (allowed bool) {
	g := m.groups[o.Group]
	if g == nil || now >= g.expires {
		return true
	}
	r := g.reads[o.Session]
	if r == nil {
		r = &chunk.Reads{Drive: o.Drive, Session: o.Session}
		g.reads[o.Session] = r
	}
	if l := g.limits[o.Drive]; l != nil && !slices.Contains(l.exempt, o.Session) {
		if l.Debt(now) > 0 {
			r.Refused = true
			return false
		}
		l.Charge(now, size)
		r.Charged += size
	}
	r.Bytes += size
	return true
}

// Exchange replaces a group's allowances, and returns its reads since the previous call.
func (m *Meter) Exchange(now time.Duration, id uint32, allowances []chunk.Allowance) (reads []chunk.Reads) {
	g := &group{now + allowanceTTL, map[uint64]*limit{}, map[uint64]*chunk.Reads{}}
	for _, a := range allowances {
		g.limits[a.Drive] = &limit{pace.Bucket{Rate: float64(a.Rate), Burst: time.Second, ReadyAt: now + a.Debt}, a.Exempt}
	}
	if old := m.groups[id]; old != nil {
		for _, r := range old.reads {
			reads = append(reads, *r)
			if l := g.limits[r.Drive]; l != nil {
				l.Charge(now, r.Charged) // the leader did not know them yet
			}
		}
	}
	if m.groups == nil {
		m.groups = map[uint32]*group{}
	}
	m.groups[id] = g
	return reads
}
