package fuseclient

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"agentdrive/fuseclient/cache"
	"agentdrive/fuseclient/core"
)

const (
	// maxReadAhead is enough for 1.6 GB/s from a service that answers after 20 ms.
	maxReadAhead = 32 << 20
	// readAheadStreams is how many files of a session are followed at a time.
	readAheadStreams = 16
	// minAheadExtent leaves the short extents of a fragmented file to the reads. Each would load a whole page of the cache.
	minAheadExtent = cache.PageSize / 2
)

// readAhead fetches blocks in front of sequential readers. The kernel's own window of 1 MiB gets only 50 MB/s
// over 20 ms of delay. A larger one would also multiply what each page fault of a mapping fetches. Safe for concurrent use.
type readAhead struct {
	limit uint64 // of the windows of all streams together
	plan  func(context.Context, core.ReadFile) (*core.FilePlan, error)
	// reserve is cache.Cache.Reserve.
	reserve func(core.Piece) (load func(context.Context) error)

	mu      sync.Mutex    // guards the fields below, and the streams; taken before the cache's lock
	streams []*readStream // the last used one first
	closed  bool
	running sync.WaitGroup
}

// observe notes a read, and starts the fetches that are due, which end with ctx. It reports whether
// the read is a random access to a large file on the chunk servers.
func (a *readAhead) observe(ctx context.Context, read *core.FilePlan) (scattered bool) {
	cold := slices.ContainsFunc(read.Pieces, isCold)
	if read.Attr.Ino == 0 || read.Attr.Size <= minWindow {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	s, sequential := a.followLocked(read)
	// Without a cached map, a plan costs a round trip, and may recall another mount's lease.
	if (read.Cached || cold) && !a.closed {
		if from, to := s.due(read.Attr.Size, a.shareLocked(s), cold); from < to {
			a.running.Go(func() { a.fetch(ctx, s, core.ReadFile{Ino: s.ino, Off: from, Len: uint32(to - from), Direct: true}) })
		}
	}
	return !sequential && !cold
}

func isCold(p core.Piece) bool { return p.Block != nil && p.Block.Cold() }

// followLocked adds a read to its stream.
func (a *readAhead) followLocked(read *core.FilePlan) (s *readStream, sequential bool) {
	var length uint64
	for _, p := range read.Pieces {
		length += uint64(p.Len)
	}
	if i := slices.IndexFunc(a.streams, func(s *readStream) bool { return s.continuesWith(read.Attr.Ino, read.Off, length) }); i >= 0 {
		s = a.streams[i]
		a.streams = slices.Delete(a.streams, i, i+1)
	} else {
		s = &readStream{ino: read.Attr.Ino, start: read.Off}
	}
	a.streams = slices.Insert(a.streams, 0, s)
	if len(a.streams) > readAheadStreams {
		a.evictLocked()
	}
	s.usedAt = time.Now()
	s.start, s.end, s.read = min(s.start, read.Off), max(s.end, read.Off+length), s.read+length
	return s, s.isDense() && (s.start == 0 || s.read >= max(aheadPiece, reordering*length))
}

// evictLocked drops a stream of the older half. It prefers one that has not read ahead, so that random reads do not displace real streams.
func (a *readAhead) evictLocked() {
	victim := len(a.streams) - 1
	for i := len(a.streams) / 2; i < len(a.streams); i++ {
		if a.streams[i].requested == 0 {
			victim = i
		}
	}
	a.streams = slices.Delete(a.streams, victim, victim+1)
}

// shareLocked returns the largest window of a stream: an equal part among the streams that are being read.
func (a *readAhead) shareLocked(s *readStream) uint64 {
	parts := uint64(1)
	for _, other := range a.streams {
		if other != s && other.requested > other.end && time.Since(other.usedAt) < time.Second {
			parts++
		}
	}
	return min(a.limit/parts, maxReadAhead)
}

// fetch loads the blocks of a range. It ignores errors, which the reads will meet and report.
func (a *readAhead) fetch(ctx context.Context, s *readStream, ahead core.ReadFile) {
	plan, err := a.plan(ctx, ahead)
	if err != nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	before, began := s.fetched, time.Now()
	for p := range piecesFrom(plan, s.end) { // the reader may have gone on meanwhile
		load := a.reserve(p)
		if load == nil {
			continue
		}
		a.running.Go(func() {
			if load(ctx) == nil {
				a.mu.Lock()
				defer a.mu.Unlock()
				s.noteFetch(uint64(p.Len), before, time.Since(began))
			}
		})
	}
}

// piecesFrom yields the ranges of blocks from an offset of the file on, each of the size for one request.
func piecesFrom(plan *core.FilePlan, from uint64) iter.Seq[core.Piece] {
	return func(yield func(core.Piece) bool) {
		off := plan.Off
		for _, p := range plan.Pieces {
			done := uint32(min(from-min(from, off), uint64(p.Len)))
			for p.Block != nil && p.Len >= minAheadExtent && done < p.Len {
				part := core.Piece{Block: p.Block, BlockOff: p.BlockOff + done, Len: p.Len - done}
				if !isCold(p) {
					part.Len = min(part.Len, largePiece)
				}
				if !yield(part) {
					return
				}
				done += part.Len
			}
			off += uint64(p.Len)
		}
	}
}

// close waits for the fetches, whose context must have ended.
func (a *readAhead) close() {
	a.mu.Lock()
	a.closed = true
	a.mu.Unlock()
	a.running.Wait()
}
