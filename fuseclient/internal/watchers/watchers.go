//go:build linux

// Package watchers finds out which inodes of a FUSE mount programs watch with inotify. Linux does not tell
// the daemon, so the package reads /proc.
//
// A program can add a watch only while the kernel has the file's attributes, and so only shortly after
// some request to the mount. While a mount is idle, nothing is read. Otherwise one goroutine, for all
// mounts of this process, looks often at the processes that have made requests. The daemons of a host take
// turns to look at the other processes: often at the new ones, and seldom at all.
// A watch is therefore found late, but with a time before which it did not exist.
package watchers

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Watches is what is known about one mount.
type Watches struct {
	Inodes map[uint64]bool // must not be changed
	// Hidden says that some user of the mount is a process that cannot be examined, and may watch anything.
	Hidden bool
	// Since is a time before the first of the watches was added.
	Since time.Time

	device    string
	processes []uint32
	growing   bool // the last scan has found a new watch
}

// MayInclude reports whether an inode is watched, or a program may still be adding its watches. For example,
// a scan during a recursive watcher's walk finds only the first directories.
func (w Watches) MayInclude(ino uint64) bool { return w.growing || w.Inodes[ino] }

// Reread returns the watches as they are now, of the processes that had watches. It returns nil if Hidden is set.
func (w Watches) Reread() Masks {
	if w.Hidden {
		return nil
	}
	inodes := Masks{}
	for _, pid := range w.processes {
		found, _ := watchesOf(pid) // it may have ended
		for ino, mask := range found[w.device] {
			inodes[ino] |= mask
		}
	}
	return inodes
}

// HeldBy reports whether a thread belongs to a process that has some of the watches.
func (w Watches) HeldBy(thread uint32) bool {
	return slices.ContainsFunc(w.processes, func(pid uint32) bool {
		err := unix.Tgkill(int(pid), int(thread), 0) // sends no signal
		return err == nil || err == unix.EPERM
	})
}

// Any reports whether a program may be watching.
func (w Watches) Any() bool { return w.Hidden || len(w.Inodes) > 0 }

// Mount follows the watches on one device.
type Mount struct {
	device     string
	lastCaller atomic.Int64 // to skip repeated requests of one thread; -1 after each scan
	changed    chan struct{}

	mu          sync.Mutex // guards the fields below; a leaf
	callers     map[uint32]bool
	oldCallers  map[uint32]bool // those that the last scan took
	activeSince time.Time       // the first request after a full scan of the idle mount; zero before that request
	activeUntil time.Time
	watches     Watches
}

// activeFor is longer than the kernel caches attributes.
const activeFor = 12 * time.Second

// Follow begins to follow the watches on a device, "major:minor". If programs may have watches already,
// existing is a time before which those need not be told anything; otherwise it is zero.
func Follow(device string, existing time.Time) *Mount {
	m := &Mount{device: device, changed: make(chan struct{}, 1), callers: map[uint32]bool{}}
	m.lastCaller.Store(-1)
	if !existing.IsZero() {
		m.activeSince, m.activeUntil = existing, time.Now().Add(activeFor)
	}
	theScanner.add(m, !existing.IsZero())
	return m
}

// Close ends Follow.
func (m *Mount) Close() { theScanner.remove(m) }

// NoteRequest is called for each request. Thread 0 is one in a process namespace that this process cannot see.
func (m *Mount) NoteRequest(thread uint32) {
	if m.lastCaller.Load() == int64(thread) {
		return
	}
	m.lastCaller.Store(int64(thread))
	m.mu.Lock()
	now := time.Now()
	isNew := now.After(m.activeUntil) || !m.callers[thread] && !m.oldCallers[thread]
	m.callers[thread] = true
	m.activeUntil = now.Add(activeFor)
	if m.activeSince.IsZero() {
		m.activeSince = now
	}
	m.mu.Unlock()
	if isNew {
		theScanner.wake()
	}
}

// Watches returns the result of the last scan.
func (m *Mount) Watches() Watches {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.watches
}

// Refresh waits for a scan that begins after this call, or for the end of ctx.
func (m *Mount) Refresh(ctx context.Context) {
	select {
	case <-theScanner.nextScan():
	case <-ctx.Done():
	}
}

// Changed receives a value after the result of Watches has changed.
func (m *Mount) Changed() <-chan struct{} { return m.changed }

// takeCallers returns the threads that have made requests since the last call, and whether a watch may have been added lately.
func (m *Mount) takeCallers(now time.Time) (callers map[uint32]bool, active bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastCaller.Store(-1)
	if len(m.callers) > 0 {
		callers, m.callers = m.callers, map[uint32]bool{}
	}
	m.oldCallers = callers
	return callers, now.Before(m.activeUntil)
}

// awaitsFullScan reports whether a watch can have been added since the last scan of all processes.
func (m *Mount) awaitsFullScan() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.activeSince.IsZero()
}

// noteFullScan is called after the result of a scan of all processes, which began at start.
func (m *Mount) noteFullScan(start time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if start.After(m.activeUntil) {
		m.activeSince = time.Time{}
	}
}

// update takes the result of a scan. Since stays as it is while there are watches.
func (m *Mount) update(found Watches) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.watches
	if found.Hidden = found.Hidden || old.Hidden; found.Hidden == old.Hidden && maps.Equal(found.Inodes, old.Inodes) {
		m.watches.processes, m.watches.growing = found.processes, false
		return
	}
	for ino := range found.Inodes {
		found.growing = found.growing || !old.Inodes[ino]
	}
	if old.Any() {
		found.Since = old.Since
	} else if found.Hidden || found.Since.Before(m.activeSince) {
		found.Since = m.activeSince
	}
	m.watches = found
	select {
	case m.changed <- struct{}{}:
	default:
	}
}
