package core

import "agentdrive/metaserver/meta"

const (
	// A time slice begins when the lease is granted. A writer's shrinks if it and the wait for
	// the next one exceed maxRound. That sum is the same for all writers, so their slices converge.
	// It starts at half its length, because the first call of another mount needs several leases.
	fileSlice     = Time(26e6)
	dirSlice      = Time(18e6) // shorter, because a call may wait to read it and again to change it
	minWriteSlice = Time(8e6)
	maxRound      = Time(42e6)
	// Readers that keep a writer waiting for more than crowdWait are short of processors, so their
	// calls vary widely. To leave them a margin, the excess counts twice.
	crowdWait = Time(10e6)
	// maxWriteSlice applies while the first change of a time slice waits for the servers.
	// Otherwise a slow reply would leave no time for it.
	maxWriteSlice = 2 * dirSlice
	// A reader's lasts for the requests of one system call, which would otherwise wait for
	// the writer a second time.
	readSlice       = Time(4e6)
	maxReadSlice    = Time(20e6)
	requestsPerCall = 8
	// maxSlack is added to it at most, when replies are slow because many mounts read at once.
	maxSlack = Time(8e6)
	// With more slack than crowdSlack, a caller may wait long for a processor. A file's time slice
	// then lasts until the next call, because a read whose pages are invalidated starts over.
	crowdSlack = Time(1e6)
	// sliceIdle ends a time slice early, when the inode has not been used for this long.
	sliceIdle = Time(2e6)
	// resumeIdle replaces it while a caller that has waited wakes up.
	resumeIdle = Time(3e6)

	// After maxUnusedSlices in a row, the next skippedSlices recalls start at once. Mounts
	// that strictly take turns would otherwise wait sliceIdle for each other every time.
	maxUnusedSlices = 2
	skippedSlices   = 16
)

// sharedInode is the recent use of an inode that has been recalled. It outlives the lease,
// and determines the length of its time slices.
type sharedInode struct {
	isDir      bool
	recalledAt Time
	repeated   bool // the last two recalls were within sharedWindow
	downgraded bool // the last recall was for readers
	usedAt     Time
	changedAt  Time // the last request to change it
	unused     int  // time slices in a row in which it was not used, plus the skipped ones

	grantedAt     Time
	idleAt        Time // the time slice ends then, unless the inode is used again
	writeSliceEnd Time
	writeSlice    Time // the current length
	slack         Time // added to the time slice for reading
	fullSlice     Time // fileSlice or dirSlice
	answers       int  // since the grant
	fetches       int  // reads whose data has not reached the kernel
	nextCall      bool // the kernel has asked for the attributes again, so the call that waited has returned
	hasChanged    bool // a change has been answered since the grant
	locked        bool // the lease came with its lock
	unlocked      bool // its lock has been released at the servers since the grant
	busyWriter    bool // it made many calls in its last time slice, or one right after it
}

func newSharedInode(now Time, isDir bool) *sharedInode {
	slice := fileSlice
	if isDir {
		slice = dirSlice
	}
	return &sharedInode{isDir: isDir, recalledAt: now, changedAt: -writerWindow, writeSlice: slice / 2, fullSlice: slice}
}

// startSlice is called when a lease is granted.
func (s *sharedInode) startSlice(now Time, kind meta.LeaseKind) {
	if kind == meta.LeaseWrite {
		round := max(s.writeSlice+s.weighWait(now-s.usedAt), maxRound)
		next := (s.writeSlice + s.fullSlice/8) * maxRound / round
		s.writeSlice = min(max(next, minWriteSlice), s.fullSlice)
	}
	s.busyWriter = kind == meta.LeaseWrite && s.hasChanged && (s.answers > 4*requestsPerCall || s.usedAt-s.recalledAt < sliceIdle)
	s.grantedAt, s.usedAt, s.hasChanged, s.answers, s.fetches = now, now, false, 0, 0
	s.nextCall, s.locked, s.unlocked = false, false, false
	s.idleAt, s.writeSliceEnd = now+resumeIdle, now+s.writeSlice
}

// weighWait returns how much a writer's wait counts toward its round.
func (s *sharedInode) weighWait(wait Time) Time {
	if s.downgraded && wait > crowdWait {
		return 2*wait - crowdWait
	}
	return wait
}

// noteLatency records how long the servers took to answer a read under the lease.
func (s *sharedInode) noteLatency(d Time) {
	s.slack = (3*s.slack + min(max(3*(d-sliceIdle), 0), maxSlack)) / 4
}

// resume gives a caller that has waited the time to wake up, and to make its first changes.
func (s *sharedInode) resume(now Time) {
	s.idleAt = now + resumeIdle
	if !s.hasChanged {
		s.writeSliceEnd = min(max(s.writeSliceEnd, now+minWriteSlice), s.grantedAt+maxWriteSlice)
	}
}

// sliceEnd returns when the time slice ends unless the inode is used again, or 0 if there
// is none. waiting says that a request is open, and since is when the recall arrived.
func (s *sharedInode) sliceEnd(lease meta.LeaseKind, waiting bool, since Time) Time {
	var end, slack Time
	switch {
	case lease == meta.LeaseNone || s.unlocked:
		return 0
	case s.locked:
		return s.grantedAt + maxWriteSlice
	case lease == meta.LeaseRead && !s.isDir && s.slack > crowdSlack:
		if s.nextCall && !waiting && s.fetches == 0 {
			return 0
		}
		return s.grantedAt + maxReadSlice + maxSlack
	case lease == meta.LeaseRead && s.answers < requestsPerCall:
		end, slack = s.grantedAt+maxReadSlice, s.slack
	case lease == meta.LeaseRead:
		end, slack = s.grantedAt+readSlice, s.slack
	case waiting && !s.hasChanged:
		end = s.grantedAt + maxWriteSlice
	default:
		end = s.writeSliceEnd
	}
	switch {
	case waiting || s.fetches > 0:
		return end + slack
	case s.busyWriter:
		return min(end, s.usedAt+minWriteSlice) // its caller may be waiting for a processor
	case s.unused >= maxUnusedSlices && s.usedAt <= since:
		return 0
	}
	return min(end, s.idleAt) + slack
}

// endSlice is called when a recall starts that has been waiting since the given time.
func (s *sharedInode) endSlice(now, since Time) {
	switch {
	case s.usedAt > since:
		s.unused = 0
	case s.unused >= maxUnusedSlices:
		s.unused = (s.unused + 1) % (maxUnusedSlices + skippedSlices)
	case now > since:
		s.unused++
	}
	s.recalledAt, s.repeated = now, true
}
