package server

import (
	"errors"
	"sync"
	"time"

	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
)

const (
	// stallTime is how long a bucket may leave all requests unanswered before it counts as stalled.
	stallTime = 3 * time.Second
	// stallProbeInterval is the time between the reads that still go to a stalled bucket.
	stallProbeInterval = time.Second
)

var errStalled = errors.New("the bucket does not answer")

// stalls is a circuit breaker for each bucket. A read that waits here occupies a buffer and a
// connection, so the reads of a stalled bucket are refused, and wait in their clients instead.
// The zero value is ready for concurrent use.
type stalls struct {
	mu      sync.Mutex              // leaf
	buckets map[string]*bucketReads // those with reads in flight
}

type bucketReads struct {
	inFlight    int
	silentSince time.Time
	lastStart   time.Time
}

// run calls read, unless the bucket of an s3:// location is stalled.
func (s *stalls) run(endpoint, location string, read func() error) error {
	name, _ := bucket.Split(location)
	name = endpoint + "/" + name
	if !s.begin(name) {
		return errs.E(opGet, errs.Unavailable, location, errStalled)
	}
	err := read()
	s.end(name, !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout))
	return err
}

func (s *stalls) begin(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.buckets == nil {
		s.buckets = map[string]*bucketReads{}
	}
	b, now := s.buckets[name], time.Now()
	if b == nil {
		b = &bucketReads{silentSince: now}
		s.buckets[name] = b
	}
	if now.Sub(b.silentSince) > stallTime && now.Sub(b.lastStart) < stallProbeInterval {
		return false
	}
	b.inFlight++
	b.lastStart = now
	return true
}

func (s *stalls) end(name string, answered bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.buckets[name]
	if answered {
		b.silentSince = time.Now()
	}
	if b.inFlight--; b.inFlight == 0 {
		delete(s.buckets, name)
	}
}
