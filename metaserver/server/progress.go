package server

import (
	"context"
	"sync"
	"sync/atomic"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// progressBoard has the progress of the long calls that are running. Calls about the same drive share an entry. The zero value is empty.
type progressBoard struct {
	mu      sync.Mutex // guards byDrive, and the calls of its entries; leaf
	byDrive map[meta.DriveID]*progress
}

// progress has the fields of meta.Progress.
type progress struct {
	read, staged, applied atomic.Uint64
	obstacle              atomic.Pointer[string]
	calls                 int
}

func (p *progress) beginAttempt() {
	p.obstacle.Store(nil)
	p.staged.Store(0)
	p.applied.Store(0)
}

// track returns the entry of a drive, which stays until end is called.
func (b *progressBoard) track(drive meta.DriveID) (p *progress, end func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byDrive == nil {
		b.byDrive = map[meta.DriveID]*progress{}
	}
	if p = b.byDrive[drive]; p == nil {
		p = new(progress)
		b.byDrive[drive] = p
	}
	p.calls++
	return p, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if p.calls--; p.calls == 0 {
			delete(b.byDrive, drive)
		}
	}
}

func (b *progressBoard) of(drive meta.DriveID) (report meta.Progress) {
	b.mu.Lock()
	p := b.byDrive[drive]
	b.mu.Unlock()
	if p == nil {
		return report
	}
	if text := p.obstacle.Load(); text != nil {
		report.Obstacle = *text
	}
	report.Read, report.Staged, report.Applied = p.read.Load(), p.staged.Load(), p.applied.Load()
	return report
}

// counting returns a viewer whose reads count as progress of a drive. Long work on its view fails soon after ctx has ended.
func (b *progressBoard) counting(ctx context.Context, drive meta.DriveID, view viewer) viewer {
	return func(fn func(kv.View) error) error {
		p, end := b.track(drive)
		defer end()
		return view(func(v kv.View) error { return fn(&countingView{View: v, ctx: ctx, progress: p}) })
	}
}

// readsPerCheck is how many records are read between two looks at the context.
const readsPerCheck = 1024

// countingView is not safe for concurrent use.
type countingView struct {
	kv.View
	ctx      context.Context
	progress *progress
	ended    error
}

func (v *countingView) count() bool {
	if v.progress.read.Add(1)%readsPerCheck == 0 && v.ctx.Err() != nil {
		v.ended = contextError("drive.plan", v.ctx)
	}
	return v.ended == nil
}

func (v *countingView) Get(key []byte) ([]byte, bool, error) {
	if !v.count() {
		return nil, false, v.ended
	}
	return v.View.Get(key)
}

func (v *countingView) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if err := v.View.Scan(lo, hi, func(key, val []byte) bool { return v.count() && fn(key, val) }); err != nil {
		return err
	}
	return v.ended
}

func (s *mergeService) progress(_ context.Context, q *meta.ProgressCall) (*meta.Progress, error) {
	h, err := s.replicas.host(q.Group)
	if err != nil {
		return nil, err
	} else if !h.isLeading() {
		return nil, h.leadingError()
	}
	return new(h.merger.progress.of(q.Drive)), nil
}
