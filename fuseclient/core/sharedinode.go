package core

import "agentdrive/metaserver/meta"

const (
	// A time slice begins when the lease is granted. A writer's shrinks if the mount has
	// waited more than turnWait for its turn, because then the others do too.
	fileSlice     = Time(28e6)
	dirSlice      = Time(20e6) // shorter, because a call may wait to read it and again to change it
	minWriteSlice = Time(8e6)
	turnWait      = Time(40e6)
	// maxWriteSlice applies while the first change of a time slice waits for the servers.
	// Otherwise a slow reply would leave no time for it.
	maxWriteSlice = 2 * dirSlice
	// A reader's is extended while it waits for the servers. One system call makes several
	// requests, and should not wait for the writer more than once.
	readSlice     = Time(4e6)
	maxReadSlice  = Time(16e6)
	maxExtensions = 4 // as many requests as open(2) and a read need
	// maxSlack is added to it at most, when replies are slow because many mounts read at once.
	maxSlack = Time(8e6)
	// sliceIdle ends a time slice early, when the inode has not been used for this long.
	sliceIdle = Time(2e6)
	// resumeIdle replaces it while a caller that has waited wakes up.
	resumeIdle = Time(3e6)
	// fetchIdle replaces it while a caller fetches a file's blocks, and may want more.
	fetchIdle = Time(12e6)

	// After maxUnusedSlices in a row, the next skippedSlices recalls start at once. Mounts
	// that strictly take turns would otherwise wait sliceIdle for each other every time.
	maxUnusedSlices = 2
	skippedSlices   = 16
)

// sharedInode is the recent use of an inode that has been recalled. It outlives the lease,
// and determines the length of its time slices.
type sharedInode struct {
	recalledAt Time
	repeated   bool // the last two recalls were within sharedWindow
	usedAt     Time
	changedAt  Time // the last request to change it
	unused     int  // time slices in a row in which it was not used, plus the skipped ones

	grantedAt     Time
	idleAt        Time // the time slice ends then, unless the inode is used again
	readSliceEnd  Time
	writeSliceEnd Time
	writeSlice    Time // the current length
	slack         Time // added to the time slice for reading
	fullSlice     Time // fileSlice or dirSlice
	extensions    int  // of the time slice for reading
	hasChanged    bool // a change has been answered since the grant
}

func newSharedInode(now Time, isDir bool) *sharedInode {
	slice := fileSlice
	if isDir {
		slice = dirSlice
	}
	return &sharedInode{recalledAt: now, changedAt: -writerWindow, writeSlice: slice, fullSlice: slice}
}

// startSlice is called when a lease is granted.
func (s *sharedInode) startSlice(now Time, kind meta.LeaseKind) {
	switch waited := now - s.usedAt; {
	case kind != meta.LeaseWrite:
	case waited > turnWait:
		s.writeSlice = max(s.writeSlice*turnWait/waited, minWriteSlice)
	default:
		s.writeSlice = min(s.writeSlice+s.fullSlice/16, s.fullSlice)
	}
	s.grantedAt, s.usedAt, s.hasChanged, s.extensions = now, now, false, 0
	s.idleAt, s.readSliceEnd, s.writeSliceEnd = now+resumeIdle, now+readSlice, now+s.writeSlice
}

// extendRead waits until the given time for the next request of a system call.
func (s *sharedInode) extendRead(until Time) {
	s.idleAt = until
	if s.extensions < maxExtensions {
		s.extensions++
		s.readSliceEnd = min(until, s.grantedAt+maxReadSlice)
	}
}

// noteLatency records how long the servers took to answer a read under the lease.
func (s *sharedInode) noteLatency(d Time) {
	s.slack = (3*s.slack + min(max(3*(d-sliceIdle), 0), maxSlack)) / 4
}

// extendWrite leaves time for the first changes after a wait for the servers.
func (s *sharedInode) extendWrite(now Time) {
	if !s.hasChanged {
		s.writeSliceEnd = min(max(s.writeSliceEnd, now+minWriteSlice), s.grantedAt+maxWriteSlice)
	}
}

// sliceEnd returns when the time slice ends unless the inode is used again, or 0 if there
// is none. waiting says that a request is open, and since is when the recall arrived.
func (s *sharedInode) sliceEnd(lease meta.LeaseKind, waiting bool, since Time) Time {
	switch {
	case lease == meta.LeaseNone:
		return 0
	case waiting && lease == meta.LeaseRead && s.extensions < maxExtensions:
		return s.grantedAt + maxReadSlice + s.slack
	case waiting && lease == meta.LeaseRead:
		return s.readSliceEnd + s.slack
	case waiting && !s.hasChanged:
		return s.grantedAt + maxWriteSlice
	case waiting:
		return s.writeSliceEnd
	case s.unused >= maxUnusedSlices && s.usedAt <= since:
		return 0
	case lease == meta.LeaseRead:
		return min(s.readSliceEnd, s.idleAt) + s.slack
	}
	return min(s.writeSliceEnd, s.idleAt)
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
