//go:build linux

package kernel

import (
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/broadcast"
)

// Bounds of the wait for listings that are being applied.
const (
	listingPoll      = 2 * time.Millisecond
	listingApplyTime = 20 * time.Millisecond  // time that a runnable thread needs to apply one
	listingWait      = 250 * time.Millisecond // limit while the thread is waiting for a CPU
)

// newEpoch makes the kernel look up every name again. Requests in flight keep
// the epoch in which they began, except READDIRPLUS, whose entries get the
// epoch in which the kernel applies the reply. So after recent listings a
// second epoch is started once they have been applied.
func (c *conn) newEpoch() {
	if !c.hasEpoch {
		c.log.Warn("fuse: this kernel cannot invalidate all names at once; they expire by timeout")
		c.waitOutTimeouts()
		return
	}
	c.scanNestedMounts()
	if !c.holds.beginEpoch() {
		c.waitOutTimeouts()
		c.epochs.started.Notify()
		return
	}
	defer c.holds.epochMu.RUnlock()
	c.notify(notification(notifyIncEpoch))
	if dirs := c.epochs.takeListings(); len(dirs) > 0 {
		for d, threads := range dirs {
			c.awaitListingApplied(d, threads)
		}
		c.notify(notification(notifyIncEpoch))
	}
	c.epochs.started.Notify()
}

// waitOutTimeouts waits until all entry timeouts have expired. It replaces an
// epoch if the kernel has none, or if one would detach nested mounts.
func (c *conn) waitOutTimeouts() {
	t := time.NewTimer(maxCacheTimeout)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.ended:
	}
}

// awaitListingApplied waits until no READDIRPLUS reply for a directory is being
// applied. The kernel holds the directory's lock while it applies one. So the
// wait is over when a notification for an impossible name returns, or when one
// of this mount's requests holds the lock exclusively.
//
// Other users of the lock can prolong the wait needlessly (a LOOKUP may share
// it, and an RMDIR may hold it without naming the directory), so it is bounded.
// The bound is longer while a listing thread waits for a CPU.
func (c *conn) awaitListingApplied(dir uint64, threads []uint32) {
	free := make(chan struct{})
	if !c.goNotify(func() {
		defer close(free)
		c.notify(invalEntryMessage(dir, "/"), syscall.ENOTDIR)
	}) {
		return
	}
	t := time.NewTicker(listingPoll)
	defer t.Stop()
	for start := time.Now(); !c.requestHoldsDirLock(dir); {
		if waited := time.Since(start); waited > c.listingWait ||
			waited > listingApplyTime && !slices.ContainsFunc(threads, isRunnable) {
			return
		}
		select {
		case <-free:
			return
		case <-c.ended:
			return
		case <-t.C:
		}
	}
}

// requestHoldsDirLock reports whether an unanswered request holds a directory's
// lock exclusively.
func (c *conn) requestHoldsDirLock(dir uint64) bool {
	var open []*Call
	c.mu.Lock()
	for _, r := range c.calls {
		if r.op < opCount && locksDir[r.op] && (r.node == dir || r.dir == dir) {
			open = append(open, &r.call)
		}
	}
	c.mu.Unlock()
	return slices.ContainsFunc(open, c.sequencer.unanswered)
}

// epochs signals the start of the next epoch, and tracks the listings that
// could escape it.
type epochs struct {
	started broadcast.Signal // notified when an epoch has started

	mu       sync.Mutex            // guards the fields below; leaf
	listed   map[listing]time.Time // READDIRPLUS replies, by when they were written
	prunedAt time.Time             // when old replies were last removed from listed
}

// listing identifies a READDIRPLUS reply by directory and calling thread.
type listing struct {
	dir    uint64
	thread uint32
}

// recentListing is the longest that the kernel is assumed to take to apply a
// READDIRPLUS reply.
const recentListing = 10 * time.Second

// noteListing notes that a reply to READDIRPLUS is being written.
func (e *epochs) noteListing(l listing) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now := time.Now()
	if e.listed == nil {
		e.listed = map[listing]time.Time{}
	}
	e.listed[l] = now
	if now.Sub(e.prunedAt) > recentListing { // not for each reply: a walk lists thousands of directories in that time
		maps.DeleteFunc(e.listed, func(_ listing, at time.Time) bool { return now.Sub(at) > recentListing })
		e.prunedAt = now
	}
}

// takeListings returns the directories of recent replies with their calling
// threads, and clears the record.
func (e *epochs) takeListings() map[uint64][]uint32 {
	e.mu.Lock()
	defer e.mu.Unlock()
	dirs := map[uint64][]uint32{}
	for l, at := range e.listed {
		if time.Since(at) <= recentListing {
			dirs[l.dir] = append(dirs[l.dir], l.thread)
		}
	}
	clear(e.listed)
	return dirs
}

// detectEpochSupport finds out whether the kernel has FUSE_NOTIFY_INC_EPOCH by
// trying it, which is harmless while nothing is cached.
func (c *conn) detectEpochSupport() {
	_, err := unix.Write(c.dev.FD(), notification(notifyIncEpoch))
	c.hasEpoch = err == nil
	if c.noEntryCache = HasIncEpoch() && !c.hasEpoch; c.noEntryCache {
		c.log.Warn("fuse: the kernel lacks a feature expected for its version; names are not cached", "err", err)
	}
}

// HasIncEpoch reports whether this kernel can invalidate all entries of a mount
// at once (FUSE_NOTIFY_INC_EPOCH, Linux 6.16). It goes by the kernel's version,
// because core.Config.IncEpoch is needed before there is a mount.
func HasIncEpoch() bool { return kernelAtLeast(6, 16) }

// kernelAtLeast reports whether this kernel has at least the given version.
func kernelAtLeast(major, minor int) bool {
	var u unix.Utsname
	if unix.Uname(&u) != nil {
		return false
	}
	return releaseAtLeast(unix.ByteSliceToString(u.Release[:]), major, minor)
}

// releaseAtLeast compares a kernel release such as "6.18.44-generic" with a
// version.
func releaseAtLeast(release string, major, minor int) bool {
	var v [2]int
	for i := range v {
		n := 0
		for len(release) > 0 && release[0] >= '0' && release[0] <= '9' {
			n, release = n*10+int(release[0]-'0'), release[1:]
		}
		v[i] = n
		if i == 0 {
			if len(release) == 0 || release[0] != '.' {
				return false
			}
			release = release[1:]
		}
	}
	return v[0] > major || v[0] == major && v[1] >= minor
}
