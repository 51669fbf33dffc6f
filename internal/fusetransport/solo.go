package fusetransport

import (
	"time"
)

const (
	soloAfter    = 16               // consecutive requests of one thread
	soloWatchdog = time.Millisecond // a request that runs for two such periods gets a second reader
)

// solo recognises a single thread that sends one quick request after another. One
// worker then serves it alone and polls between requests, which saves waking a
// thread each time. Guarded by readers.mu.
type solo struct {
	// anyThread counts the requests of all threads as those of one. With two
	// processors, a second worker could only take the callers' processor.
	anyThread bool

	thread   uint32
	streak   int
	repeats  int // of thread, even with anyThread
	requests uint64
	watchdog *time.Timer
	armed    bool
	seen     uint64 // requests when the watchdog was armed
}

func (s *solo) active() bool { return s.streak >= soloAfter }

// note counts a request. Thread 0 is the kernel itself.
func (s *solo) note(thread uint32, quick bool) {
	s.requests++
	s.repeats++
	other := thread != 0 && thread != s.thread
	if other {
		s.thread, s.repeats = thread, 0
	}
	switch {
	case !quick, other && !s.anyThread:
		s.streak = 0
	case thread != 0 && !s.active():
		s.streak++
	}
}

// watchSolo makes sure that checkSolo is called within soloWatchdog. The caller holds mu.
func (p *readers) watchSolo() {
	s := &p.solo
	if s.armed {
		return
	}
	s.armed, s.seen = true, s.requests
	if s.watchdog == nil {
		s.watchdog = time.AfterFunc(soloWatchdog, p.checkSolo)
	} else {
		s.watchdog.Reset(soloWatchdog)
	}
}

// checkSolo is the watchdog. It stays armed only while a request runs.
func (p *readers) checkSolo() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.solo.armed = false
	if p.idle > 0 || p.stopped {
		return
	}
	if p.solo.seen == p.solo.requests {
		p.solo.streak = 0
		p.ensureReaderLocked()
	} else {
		p.watchSolo()
	}
}

// blocking makes sure that somebody reads the device while a request waits.
func (p *readers) blocking() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.solo.streak = 0
	p.ensureReaderLocked()
}

// hasOneCaller reports whether the latest requests all came from one thread, which waits for each.
func (p *readers) hasOneCaller() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.solo.repeats >= soloAfter && p.busy <= 1
}
