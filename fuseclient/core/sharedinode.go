package core

import "agentdrive/metaserver/meta"

const (
	// A writer's time slice is long enough for hundreds of changes, which one commit then covers. It
	// begins with the first change, because that change may have to wait for the servers.
	fileSlice = Time(26e6)
	dirSlice  = Time(16e6) // shorter, because a call may wait to read the directory and again to change it
	// maxHold limits the time from the grant to the end of any time slice.
	maxHold = Time(36e6)
	// sliceIdle ends a time slice early, when the inode has not been used for this long.
	sliceIdle = Time(3e6)
	// A reader's time slice lasts for the requests of one system call, which would otherwise wait for
	// the writer a second time.
	requestsPerCall = 8
	// readSlice applies after that call.
	readSlice = Time(4e6)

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
	usedAt     Time
	changedAt  Time // the last request to change it
	unused     int  // time slices in a row in which it was not used, plus the skipped ones

	grantedAt   Time
	firstChange Time // when the first change since the grant was answered, or 0
	answers     int  // since the grant
	fetches     int  // reads whose data has not reached the kernel
	locked      bool // the lease came with its lock
	unlocked    bool // its lock has been released at the servers since the grant
}

func newSharedInode(now Time, isDir bool) *sharedInode {
	return &sharedInode{isDir: isDir, recalledAt: now, changedAt: -writerWindow}
}

// startSlice is called when a lease is granted.
func (s *sharedInode) startSlice(now Time) {
	s.grantedAt, s.usedAt, s.firstChange, s.answers, s.fetches = now, now, 0, 0, 0
	s.locked, s.unlocked = false, false
}

// sliceEnd returns when the time slice ends unless the inode is used again, or 0 if there
// is none. waiting says that a request is open, and since is when the recall arrived.
func (s *sharedInode) sliceEnd(lease meta.LeaseKind, waiting bool, since Time) Time {
	end := s.grantedAt + maxHold
	switch {
	case lease == meta.LeaseNone || s.unlocked:
		return 0
	case s.locked:
		return end
	case lease == meta.LeaseRead && s.answers >= requestsPerCall:
		end = s.grantedAt + readSlice
	case s.firstChange != 0 && s.isDir:
		end = min(end, s.firstChange+dirSlice)
	case s.firstChange != 0:
		end = min(end, s.firstChange+fileSlice)
	}
	switch {
	case waiting || s.fetches > 0:
		return end
	case s.unused >= maxUnusedSlices && s.usedAt <= since:
		return 0
	}
	return min(end, s.usedAt+sliceIdle)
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
