package server

import (
	"context"
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// readFlushed calls fn with a state that has all changes which have returned on the mounts of the versions.
func (s *Server) readFlushed(ctx context.Context, group uint32, versions []meta.Version, fn func(kv.View) error) error {
	h, err := s.familyHost(group)
	for _, version := range versions {
		if err == nil && version.Drive != 0 && version.Snapshot == "" {
			_, err = h.submit(ctx, &state.FlushDrive{Drive: version.Drive})
		}
	}
	if err != nil {
		return err
	}
	return s.leading(ctx, group, func(_ *host, v kv.View) error { return fn(v) })
}

func (s *Server) diff(ctx context.Context, q *meta.DiffCall) (*meta.DiffReply, error) {
	if q.Cursor != "" {
		if _, err := s.familyHost(q.Group); err != nil {
			return nil, err
		}
		return s.diffs.next(s.cfg.Clock, *q)
	}
	var changes []meta.PathChange
	err := s.readFlushed(ctx, q.Group, []meta.Version{q.From, q.To}, func(v kv.View) (err error) {
		changes, err = state.Diff(v, q)
		return err
	})
	if err != nil {
		return nil, err
	}
	return s.diffs.first(s.cfg.Clock, *q, changes)
}

// diffLifetime is how long a diff is kept after each page.
const diffLifetime = time.Minute

// pagedDiffs keeps the diffs that have several pages, so that all pages show one moment.
type pagedDiffs struct {
	mu sync.Mutex // guards the fields below, and the timers of the diffs; leaf
	// byCall has the id of each diff as its Cursor. A cursor thus continues only its own call.
	byCall  map[meta.DiffCall]*pagedDiff
	changes int // in all of them
}

type pagedDiff struct {
	changes []meta.PathChange
	expiry  clock.Timer
}

func (p *pagedDiffs) first(c clock.Clock, q meta.DiffCall, changes []meta.PathChange) (*meta.DiffReply, error) {
	if _, more, err := firstPage(changes); err != nil || !more {
		return &meta.DiffReply{Changes: changes}, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.changes > meta.MaxChangedPaths {
		return nil, errs.E("", errs.Busy, "too many large diffs are being read", nil).WithHint("try again in a minute, or limit the diff to a path")
	}
	if p.byCall == nil {
		p.byCall = map[meta.DiffCall]*pagedDiff{}
	}
	q.Cursor = rand.Text()
	p.byCall[q], p.changes = &pagedDiff{changes: changes}, p.changes+len(changes)
	return p.pageLocked(c, q, 0)
}

func (p *pagedDiffs) next(c clock.Clock, q meta.DiffCall) (*meta.DiffReply, error) {
	id, position, _ := strings.Cut(q.Cursor, ".")
	start, err := strconv.Atoi(position)
	q.Cursor = id
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.byCall[q]
	if err != nil || d == nil || start < 0 || start > len(d.changes) {
		return nil, errs.E("", errs.Stale, "the cursor has expired, or belongs to another diff", nil).WithHint("start the diff again")
	}
	d.expiry.Stop()
	return p.pageLocked(c, q, start)
}

func (p *pagedDiffs) pageLocked(c clock.Clock, q meta.DiffCall, start int) (*meta.DiffReply, error) {
	d := p.byCall[q]
	page, more, err := firstPage(d.changes[start:])
	if !more {
		p.removeLocked(q)
		return &meta.DiffReply{Changes: page}, err
	}
	d.expiry = c.AfterFunc(diffLifetime, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.removeLocked(q)
	})
	return &meta.DiffReply{Changes: page, Cursor: fmt.Sprint(q.Cursor, ".", start+len(page))}, nil
}

func (p *pagedDiffs) removeLocked(q meta.DiffCall) {
	if d := p.byCall[q]; d != nil {
		p.changes -= len(d.changes)
		delete(p.byCall, q)
	}
}
