package fuseclient

import (
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

const (
	// aheadPiece is the unit of reading ahead from chunk servers, and the largest READ of the kernel.
	aheadPiece = 1 << 20
	// largePiece replaces it in a window that has room for several. It fills a huge page at both ends.
	largePiece = 2 << 20
	// minWindow lets one piece arrive while the reader takes another.
	minWindow = 2 * aheadPiece
	// windowGain times the product of bandwidth and delay is the window. More than 1 lets the measured bandwidth grow.
	windowGain = 3
	// A fetch may also stall, for example in the slow start of a new connection. The window covers a stall of so many delays, up to maxStall.
	stallDelays, maxStall = 8, 500 * time.Millisecond
	// What a stream has read bounds its window, because it may end at any time. Beyond longDelay, waiting
	// costs more than wasted bytes, and the bound is longRamp times that.
	longDelay, longRamp = 20 * time.Millisecond, 4
	// A stream that starts inside a file may be one large random read. Until it has read provenStream,
	// its window is so small a part of that as to waste less than a fifth.
	provenStream, unprovenDivisor = 16 << 20, 6
	// reordering is by how many of its own lengths a read may miss the end of its stream. The kernel
	// sends the reads of one stream concurrently.
	reordering = 4
)

// readStream is a run of sequential reads of one file.
type readStream struct {
	ino        meta.Ino
	start, end uint64 // of the first and of the furthest read
	read       uint64 // bytes
	requested  uint64 // the end of what has been fetched ahead
	usedAt     time.Time

	fetched uint64        // bytes
	delay   time.Duration // of the fastest fetch
	window  uint64        // as measured
}

func (s *readStream) continuesWith(ino meta.Ino, off, length uint64) bool {
	slack := reordering * length
	if length >= minAheadExtent { // a block device has megabytes of such reads in flight
		slack = max(slack, min(s.read, provenStream)/2)
	}
	return s.ino == ino && off <= s.end+slack && s.end <= off+slack
}

// isDense reports whether the reads have left few gaps, unlike those of every other row of a table.
func (s *readStream) isDense() bool { return s.read >= (s.end-s.start)/8*7 }

// due returns the range of a file to fetch now. limit bounds the window.
func (s *readStream) due(size, limit uint64, cold bool) (from, to uint64) {
	bound := s.read
	if s.delay > longDelay {
		bound *= longRamp
	}
	window, unit := min(max(s.window, minWindow), bound), uint64(aheadPiece)
	switch {
	case s.read < aheadPiece || cold && s.read < minWindow || !s.isDense():
		return 0, 0
	case cold: // whole blocks take the fewest requests, and a bucket's bandwidth grows with their number
		window, unit = s.read, chunk.MaxBlock
	case s.start > 0 && s.read < provenStream:
		window = min(window, s.read/unprovenDivisor)
	}
	window = min(window, limit)
	if window >= 2*largePiece {
		unit = max(unit, largePiece)
	}
	from, to = max(s.requested, s.end), min((s.end+window)/unit*unit, size)
	if to <= from {
		return 0, 0
	}
	s.requested = to
	return from, to
}

// noteFetch measures the window. before is the value of fetched when the fetch of size bytes began.
func (s *readStream) noteFetch(size, before uint64, took time.Duration) {
	s.fetched += size
	if s.delay == 0 || took < s.delay {
		s.delay = max(took, 1)
	}
	covered := windowGain*s.delay + min(stallDelays*s.delay, maxStall)
	sample := uint64(float64(s.fetched-before) * float64(covered) / float64(max(took, 1)))
	s.window = max(sample, s.window-s.window/16)
}
