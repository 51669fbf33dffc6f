// Package share divides a chunk server among drives and sessions. It has no goroutines,
// clocks or locks. Times are monotonic, from any start.
package share

import (
	"maps"
	"time"

	"agentdrive/chunkserver/chunk"
)

const (
	// budget is the bytes that competing sessions have at the store together.
	budget = 16 << 20
	// minSize is what a small request counts as.
	minSize = 64 << 10
	// memory is how long an idle session keeps its part, at least.
	memory = 250 * time.Millisecond
)

// Queue admits requests to the store. The active drives get equal parts of a budget, and so do
// the sessions of a drive. A session's first request never waits, nor does a session that is alone.
type Queue struct {
	drives  map[uint64]map[uint64]*session
	sweepAt time.Duration
}

type session struct {
	running int // bytes
	waiting []waiter
	usedAt  time.Duration
}

type waiter struct {
	size  int
	ready chan struct{}
}

// Enter returns nil if a request may start, or else a channel that is closed when it may.
func (q *Queue) Enter(now time.Duration, o chunk.Owner, size int) <-chan struct{} {
	s, size := q.session(now, o), max(size, minSize)
	if len(s.waiting) == 0 && q.fits(o, s, size) {
		s.running += size
		return nil
	}
	w := waiter{size, make(chan struct{})}
	s.waiting = append(s.waiting, w)
	return w.ready
}

// Leave ends a request that has started.
func (q *Queue) Leave(now time.Duration, o chunk.Owner, size int) {
	s := q.session(now, o)
	s.running -= max(size, minSize)
	for ; len(s.waiting) > 0 && q.fits(o, s, s.waiting[0].size); s.waiting = s.waiting[1:] {
		s.running += s.waiting[0].size
		close(s.waiting[0].ready)
	}
}

// MarkActive sets a part aside for a session whose request bypasses the queue.
func (q *Queue) MarkActive(now time.Duration, o chunk.Owner) { q.session(now, o) }

func (q *Queue) fits(o chunk.Owner, s *session, size int) bool {
	parts := len(q.drives) * len(q.drives[o.Drive])
	return s.running == 0 || parts == 1 || s.running+size <= budget/parts
}

func (q *Queue) session(now time.Duration, o chunk.Owner) *session {
	if now >= q.sweepAt {
		q.sweepAt = now + memory
		maps.DeleteFunc(q.drives, func(_ uint64, sessions map[uint64]*session) bool {
			maps.DeleteFunc(sessions, func(_ uint64, s *session) bool { return s.running == 0 && now > s.usedAt+memory })
			return len(sessions) == 0
		})
	}
	if q.drives == nil {
		q.drives = map[uint64]map[uint64]*session{}
	}
	if q.drives[o.Drive] == nil {
		q.drives[o.Drive] = map[uint64]*session{}
	}
	s := q.drives[o.Drive][o.Session]
	if s == nil {
		s = new(session)
		q.drives[o.Drive][o.Session] = s
	}
	s.usedAt = now
	return s
}
