//go:build linux

package watchers

import (
	"errors"
	"maps"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// The pause after a scan is proportional to its processor time, so each of the two kinds of scan takes
// about a thousandth of a processor for each active mount, and never more than a twentieth.
const (
	pauseFactor    = 1000
	minPauseFactor = 20
	minPause       = 100 * time.Millisecond
	maxQuickPause  = 2 * time.Second
)

func pauseAfter(cost time.Duration, activeMounts int) time.Duration {
	return max(minPause, cost*time.Duration(max(pauseFactor/activeMounts, minPauseFactor)))
}

// quickPauseAfter is pauseAfter for the scans that find most watches.
func quickPauseAfter(cost time.Duration, activeMounts int) time.Duration {
	return min(pauseAfter(cost, activeMounts), max(maxQuickPause, cost*minPauseFactor))
}

// scanner reads the watches of the processes that use the mounts of this process, and of those that the survey names.
type scanner struct {
	start sync.Once
	woken chan struct{}

	mu      sync.Mutex // guards the fields below; a leaf
	mounts  map[*Mount]bool
	scanAll bool            // the next scan must examine every process
	waiters []chan struct{} // closed after the next scan

	// Owned by run.
	surveyor  surveyor
	processes map[uint32]*process // each scan examines these
	newUserAt time.Time           // when a process last began to make requests
}

// process is the result of a process's last examination.
type process struct {
	watches    watchedInodes
	examinedAt time.Time // or, before the first examination, a time at which the process had no watch
	previousAt time.Time // what examinedAt was before
	keepUntil  time.Time // it is forgotten then, unless it has watches
	hidden     bool
}

var theScanner = scanner{woken: make(chan struct{}, 1), mounts: map[*Mount]bool{}, processes: map[uint32]*process{}}

func (s *scanner) add(m *Mount, scanAll bool) {
	s.start.Do(func() { go s.run() })
	s.mu.Lock()
	s.mounts[m], s.scanAll = true, s.scanAll || scanAll
	s.mu.Unlock()
	s.wake()
}

func (s *scanner) remove(m *Mount) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mounts, m)
}

// nextScan asks for a scan, and returns a channel that is closed after it.
func (s *scanner) nextScan() <-chan struct{} {
	done := make(chan struct{})
	s.mu.Lock()
	s.waiters = append(s.waiters, done)
	s.mu.Unlock()
	s.wake()
	return done
}

func (s *scanner) wake() {
	select {
	case s.woken <- struct{}{}:
	default:
	}
}

func (s *scanner) run() {
	s.surveyor.file = surveyFile(runtimeDir())
	var earliest time.Time
	var due <-chan time.Time
	for {
		select {
		case <-s.woken:
			time.Sleep(max(minPause/4, time.Until(earliest))) // the first request is often followed by a watch
		case <-due:
		}
		atLeast, atMost := s.scan()
		earliest, due = time.Now().Add(atLeast), nil
		if atMost > 0 {
			due = time.After(max(atLeast, atMost))
		}
	}
}

// scan updates the watches of the mounts. It returns the pause before the next scan, which a new caller
// shortens to atLeast. atMost is 0 if no watch can appear before the next request.
func (s *scanner) scan() (atLeast, atMost time.Duration) {
	s.mu.Lock()
	mounts, scanAll := slices.Collect(maps.Keys(s.mounts)), s.scanAll
	for _, done := range s.waiters {
		defer close(done)
	}
	s.scanAll, s.waiters = false, nil
	s.mu.Unlock()

	if !slices.ContainsFunc(mounts, (*Mount).awaitsFullScan) {
		return 0, 0
	}
	now := time.Now()
	callers := map[*Mount]map[uint32]bool{}
	for _, m := range mounts {
		if threads, active := m.takeCallers(now); active {
			callers[m] = threads
		}
	}
	activeMounts := max(len(callers), 1)
	s.surveyor.update(activeMounts, scanAll)
	users := map[*Mount][]*process{}
	cost := processorTime(func() {
		s.addWatchers(mounts, now)
		for m, threads := range callers {
			users[m] = s.addUsers(threads, now)
		}
		s.examine(mounts, now)
	})
	s.report(mounts, users)
	for _, m := range mounts {
		m.noteFullScan(s.surveyor.Full.Start)
	}
	atLeast = quickPauseAfter(cost, activeMounts)
	if len(callers) == 0 { // only a full scan finds the watch of a program that has made no request
		return atLeast, max(maxQuickPause, time.Until(s.surveyor.fullDue(activeMounts)))
	}
	// Most programs add their first watch soon after their first request.
	return atLeast, max(minPause, min(now.Sub(s.newUserAt)/4, maxQuickPause))
}

// processorTime returns how long f has run, without the time in which it waited for a processor.
func processorTime(f func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, after unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &before) // Linux has always had this clock
	f()
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &after)
	return time.Duration(after.Nano() - before.Nano())
}

// addWatchers adds the processes that the survey has found to watch one of the mounts.
func (s *scanner) addWatchers(mounts []*Mount, now time.Time) {
	for _, w := range s.surveyor.Watchers {
		if slices.ContainsFunc(mounts, func(m *Mount) bool { return m.device == w.Device }) {
			p := s.processes[w.PID]
			if p == nil {
				p = &process{examinedAt: w.Since}
				s.processes[w.PID] = p
			}
			p.keepUntil = now.Add(activeFor)
		}
	}
}

// addUsers adds and returns the processes of threads that have made requests.
func (s *scanner) addUsers(threads map[uint32]bool, now time.Time) (users []*process) {
	for pid := range threads {
		if pid == 0 {
			users = append(users, &process{hidden: true})
			continue
		}
		if s.processes[pid] == nil {
			pid = processOf(pid)
		}
		if pid == 0 || pid == uint32(os.Getpid()) {
			continue
		}
		p := s.processes[pid]
		if p == nil {
			p = &process{examinedAt: s.surveyor.Full.Start}
			s.processes[pid], s.newUserAt = p, now
		}
		p.keepUntil, users = now.Add(activeFor), append(users, p)
	}
	return users
}

func (s *scanner) examine(mounts []*Mount, now time.Time) {
	delete(s.processes, uint32(os.Getpid()))
	for pid, p := range s.processes {
		var err error
		p.watches, err = watchesOf(pid)
		p.hidden = errors.Is(err, os.ErrPermission) && processOf(pid) != 0
		p.previousAt, p.examinedAt = p.examinedAt, now
		if errors.Is(err, os.ErrNotExist) || now.After(p.keepUntil) && !p.watchesAny(mounts) {
			delete(s.processes, pid)
		}
	}
}

func (p *process) watchesAny(mounts []*Mount) bool {
	return p.watches != nil && slices.ContainsFunc(mounts, func(m *Mount) bool { return p.watches[m.device] != nil })
}

// report gives each mount its watches. users are the processes that have made requests.
func (s *scanner) report(mounts []*Mount, users map[*Mount][]*process) {
	byDevice := map[string][]uint32{}
	for pid, p := range s.processes {
		for device := range p.watches {
			byDevice[device] = append(byDevice[device], pid)
		}
	}
	for _, m := range mounts {
		found := Watches{device: m.device, processes: byDevice[m.device]}
		found.Hidden = slices.ContainsFunc(users[m], func(p *process) bool { return p.hidden })
		for i, pid := range found.processes {
			p := s.processes[pid]
			since := p.previousAt
			if start := startOf(pid); start.After(since) {
				since = start
			}
			if i == 0 {
				found.Inodes, found.Since = map[uint64]bool{}, since
			} else if since.Before(found.Since) {
				found.Since = since
			}
			for ino := range p.watches[m.device] {
				found.Inodes[ino] = true
			}
		}
		m.update(found)
	}
}
