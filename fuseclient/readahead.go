package fuseclient

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

const (
	// maxReadAhead is enough for 1.6 GB/s from a service that answers after 20 ms.
	maxReadAhead = 32 << 20
	// readAheadStreams is how many files of a session are followed at a time.
	readAheadStreams = 4
	// streamSlack is how far from the end of the last read the next may start. The kernel sends
	// the reads of one stream concurrently, so they arrive out of order.
	streamSlack = 2 << 20
)

// readAhead fetches the cold blocks in front of sequential readers. The kernel's own window of 1 MiB
// suits chunk servers, but gets only 50 MB/s from an S3 service that takes 20 ms for each request.
//
// A stream's window is as large as what the stream has read so far. So a program that reads a few
// columns of a Parquet file causes at most twice the traffic that it needs. Safe for concurrent use.
type readAhead struct {
	limit uint64 // of the window of one stream
	plan  func(context.Context, core.ReadFile) (*core.FilePlan, error)
	load  func(context.Context, *core.Piece) error

	mu      sync.Mutex    // guards the fields below; leaf
	streams []*readStream // the last used one first
	closed  bool
	running sync.WaitGroup
}

// readStream is a run of sequential reads of one file.
type readStream struct {
	ino       meta.Ino
	read      uint64 // bytes
	end       uint64 // of the furthest read
	requested uint64 // the end of what has been fetched ahead
}

// observe notes a read, and starts the fetches that are due. They end with ctx.
func (a *readAhead) observe(ctx context.Context, read *core.FilePlan) {
	if !slices.ContainsFunc(read.Pieces, isCold) || read.Attr.Ino == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if from, to := a.advanceLocked(read); from < to && !a.closed {
		a.running.Go(func() {
			a.fetch(ctx, core.ReadFile{Ino: read.Attr.Ino, Off: from, Len: uint32(to - from), Direct: true})
		})
	}
}

func isCold(p core.Piece) bool { return p.Block != nil && p.Block.Cold() }

// advanceLocked moves a read's stream on, and returns the range of the file to fetch now.
func (a *readAhead) advanceLocked(read *core.FilePlan) (from, to uint64) {
	end := read.Off
	for _, p := range read.Pieces {
		end += uint64(p.Len)
	}
	s := &readStream{ino: read.Attr.Ino}
	i := slices.IndexFunc(a.streams, func(old *readStream) bool {
		return old.ino == s.ino && read.Off <= old.end+streamSlack && old.end <= end+streamSlack
	})
	if i >= 0 {
		s = a.streams[i]
		a.streams = slices.Delete(a.streams, i, i+1)
	}
	a.streams = slices.Insert(a.streams[:min(len(a.streams), readAheadStreams-1)], 0, s)
	s.end = max(s.end, end)
	s.read += end - read.Off
	from = max(s.requested, s.end)
	to = min((s.end+min(s.read, a.limit))/chunk.MaxBlock*chunk.MaxBlock, read.Attr.Size) // whole blocks take the fewest requests
	if s.read < streamSlack || to <= from {
		return 0, 0
	}
	s.requested = to
	return from, to
}

// fetch loads the cold blocks of a range. It ignores errors, which the reads will meet and report.
func (a *readAhead) fetch(ctx context.Context, ahead core.ReadFile) {
	plan, err := a.plan(ctx, ahead)
	if err != nil {
		return
	}
	var loads errgroup.Group
	loads.SetLimit(maxReadAhead / chunk.MaxBlock)
	for _, p := range plan.Pieces {
		if isCold(p) {
			loads.Go(func() error { return a.load(ctx, &p) })
		}
	}
	_ = loads.Wait()
}

// close waits for the fetches, whose context must have ended.
func (a *readAhead) close() {
	a.mu.Lock()
	a.closed = true
	a.mu.Unlock()
	a.running.Wait()
}
