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

// scanner reads /proc for all mounts of this process.
type scanner struct {
	start sync.Once
	woken chan struct{}

	mu      sync.Mutex // guards the fields below; a leaf
	mounts  map[*Mount]bool
	scanAll bool // the next scan must examine every process

	// Owned by run.
	processes map[uint32]*process
	listedAt  time.Time
	nextFull  time.Time
	// owesFullScan says that a mount has been active since the last full scan. Only that finds the watch of
	// a program that has made no request.
	owesFullScan bool
}

// process is the result of a process's last examination.
type process struct {
	watches      watchedInodes
	examinedAt   time.Time // or, before the first examination, a time at which the process did not exist
	previousAt   time.Time // what examinedAt was before
	suspectUntil time.Time // it is examined in each scan until then
	hidden       bool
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

func (s *scanner) wake() {
	select {
	case s.woken <- struct{}{}:
	default:
	}
}

func (s *scanner) run() {
	var fullScanDue <-chan time.Time
	for {
		select {
		case <-s.woken:
		case <-fullScanDue:
		}
		for pause := minPause / 4; pause > 0; pause = s.scan() { // the first request is often followed by a watch
			time.Sleep(pause)
		}
		fullScanDue = nil
		if s.owesFullScan {
			fullScanDue = time.After(time.Until(s.nextFull))
		}
	}
}

// scan updates the watches of the active mounts. It returns the pause before the next scan, or 0 if all are idle.
func (s *scanner) scan() time.Duration {
	s.mu.Lock()
	mounts, scanAll := slices.Collect(maps.Keys(s.mounts)), s.scanAll
	s.scanAll = false
	s.mu.Unlock()

	now := time.Now()
	callers := map[*Mount]map[uint32]bool{}
	for _, m := range mounts {
		if threads, active := m.takeCallers(now); active {
			callers[m] = threads
		}
	}
	full := scanAll || now.After(s.nextFull)
	if len(callers) == 0 && (!full || !s.owesFullScan) {
		return 0
	}
	s.owesFullScan = len(callers) > 0
	users := map[*Mount][]*process{}
	cost := processorTime(func() {
		s.listProcesses(now)
		for m, threads := range callers {
			users[m] = s.suspect(threads, now)
		}
		s.examine(now, func(p *process) bool { return now.Before(p.suspectUntil) || p.watchesAny(mounts) })
	})
	if full {
		s.nextFull = now.Add(pauseAfter(processorTime(func() { s.examine(now, func(*process) bool { return true }) }), max(len(callers), 1)))
	}
	s.report(mounts, users)
	for i := 0; full && i < len(mounts); i++ {
		mounts[i].noteFullScan(now)
	}
	if len(callers) == 0 {
		return 0
	}
	return min(pauseAfter(cost, len(callers)), max(maxQuickPause, cost*minPauseFactor))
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

// listProcesses notes the processes that have started or ended.
func (s *scanner) listProcesses(now time.Time) {
	pids, _ := numericEntries("/proc") // use whatever could be read
	current := make(map[uint32]*process, len(pids))
	for _, pid := range pids {
		p := s.processes[pid]
		if p == nil {
			p = &process{examinedAt: s.listedAt}
			if now.Sub(s.listedAt) < activeFor { // a program such as inotifywait adds its watch when it starts
				p.suspectUntil = now.Add(minPause + minPause/2)
			}
		}
		current[pid] = p
	}
	delete(current, uint32(os.Getpid()))
	s.processes, s.listedAt = current, now
}

// suspect returns the processes of threads that have made requests.
func (s *scanner) suspect(threads map[uint32]bool, now time.Time) (users []*process) {
	for thread := range threads {
		p := s.processes[thread]
		if thread == 0 {
			p = &process{hidden: true}
		} else if p == nil {
			p = s.processes[processOf(thread)]
		}
		if p != nil {
			p.suspectUntil, users = now.Add(activeFor), append(users, p)
		}
	}
	return users
}

func (s *scanner) examine(now time.Time, selected func(*process) bool) {
	for pid, p := range s.processes {
		if p.examinedAt != now && selected(p) {
			var err error
			p.watches, err = watchesOf(pid)
			p.hidden = errors.Is(err, os.ErrPermission) && now.Before(p.suspectUntil) && processOf(pid) != 0
			p.previousAt, p.examinedAt = p.examinedAt, now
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
			if i == 0 {
				found.Inodes, found.Since = map[uint64]bool{}, p.previousAt
			} else if p.previousAt.Before(found.Since) {
				found.Since = p.previousAt
			}
			for _, ino := range p.watches[m.device] {
				found.Inodes[ino] = true
			}
		}
		m.update(found)
	}
}
