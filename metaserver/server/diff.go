package server

import (
	"context"
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// diff returns one page of a diff. The first call has the mounts flush and computes the whole diff.
// A call with a cursor gets the next page of that result.
func (s *snapshotService) diff(ctx context.Context, q *meta.DiffCall) (*meta.DiffReply, error) {
	h, err := s.replicas.familyHost(q.Group)
	if err != nil {
		return nil, err
	}
	if q.Cursor != "" {
		return s.diffs.next(*q)
	}
	changing := q.To
	if q.Parent {
		if changing.Drive, err = readBy(s.replicas.confirmed(ctx, q.Group), parentOf, q.To.Drive); err != nil {
			return nil, err
		}
	}
	changes, err := read(h.merger.progress.counting(ctx, q.To.Drive, s.replicas.flushed(ctx, q.Group, q.From, changing)), func(v kv.View) ([]meta.PathChange, error) {
		return state.DiffWith(v, q, tree.NewMergeContents(&blockReader{ctx: ctx, host: h}))
	})
	if err != nil {
		return nil, err
	}
	return s.diffs.first(*q, changes)
}

func parentOf(v kv.View, fork meta.DriveID) (meta.DriveID, error) {
	_, parent, err := state.ForkMerge(v, fork)
	return parent.ID, err
}

// diffLifetime is how long a diff is kept after each page.
const diffLifetime = time.Minute

// pagedDiffs keeps the diffs that have several pages in memory, so that all pages show the drives at the same instant.
type pagedDiffs struct {
	clock clock.Clock

	mu sync.Mutex // guards the fields below, and the timers of the diffs; leaf
	// byCall has the diffs by their call, in which Cursor is replaced by a random id. A cursor, which
	// is that id and a position, therefore continues only the call that produced it.
	byCall  map[meta.DiffCall]*pagedDiff
	changes int // the sum over all kept diffs
}

type pagedDiff struct {
	changes []meta.PathChange
	expiry  clock.Timer
}

// first returns the first page, and keeps the diff if it has more pages.
func (p *pagedDiffs) first(q meta.DiffCall, changes []meta.PathChange) (*meta.DiffReply, error) {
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
	return p.pageLocked(q, 0)
}

func (p *pagedDiffs) next(q meta.DiffCall) (*meta.DiffReply, error) {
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
	return p.pageLocked(q, start)
}

// pageLocked returns the page that begins at start. It drops the diff after the last page, and otherwise renews its lifetime.
func (p *pagedDiffs) pageLocked(q meta.DiffCall, start int) (*meta.DiffReply, error) {
	d := p.byCall[q]
	page, more, err := firstPage(d.changes[start:])
	if !more {
		p.removeLocked(q)
		return &meta.DiffReply{Changes: page}, err
	}
	d.expiry = p.clock.AfterFunc(diffLifetime, func() {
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

// readFile returns the content of a small file, for a diff by lines. The leader reads it, because
// no session can be opened on a merge base or on a checkpoint of the history.
func (s *snapshotService) readFile(ctx context.Context, q *meta.ReadFileCall) (*meta.ReadFileReply, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	file, err := readBy(h.view, state.SmallFile, q)
	if err != nil {
		return nil, err
	}
	reader := &blockReader{ctx: ctx, host: h}
	blocks := map[chunk.BlockID]meta.BlockRef{}
	for _, b := range file.Blocks {
		blocks[b.ID] = b
	}
	data := make([]byte, file.Attr.Size)
	for _, e := range file.Extents {
		dst, b := data[e.Off:][:e.Len], blocks[e.Block]
		if e.Kind == meta.ExtentInline {
			copy(dst, e.Inline)
		} else if err := reader.ReadBlock(b, e.BlockOff, dst); err != nil {
			return nil, err
		}
	}
	return &meta.ReadFileReply{Data: data}, nil
}
