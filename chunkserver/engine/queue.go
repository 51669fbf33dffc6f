package engine

import (
	"context"
	"sync"
	"sync/atomic"

	"agentdrive/chunkserver/chunk"
)

type reqKind uint8

const (
	reqPut    reqKind = iota // block; replace: only if the index still says from
	reqDelete                // ids
	reqMove                  // compaction and compression: moved, only if the index still says from
	reqForget                // compaction: tombstones of ids, written again
)

// request waits for the committer. The committer answers done exactly once,
// unless the request was withdrawn.
type request struct {
	kind    reqKind
	block   chunk.Block // of a put
	pages   []uint32    // the CRCs of the block's whole pages
	moved   storedBlock
	ids     []chunk.BlockID
	replace bool
	from    location
	done    chan error // buffered
	state   atomic.Uint32
}

const (
	stateQueued = iota
	stateTaken
	stateWithdrawn
)

func newRequest(kind reqKind) *request { return &request{kind: kind, done: make(chan error, 1)} }

// stored returns what a put or a move writes.
func (r *request) stored() storedBlock {
	if r.kind == reqMove {
		return r.moved
	}
	b := &r.block
	return storedBlock{record: record{kind: kindBlock, id: b.ID, owner: b.Owner, length: uint32(len(b.Data)), sums: b.Sums}, data: b.Data, pages: r.pages}
}

// take claims the request for the committer; false if it was withdrawn.
func (r *request) take() bool { return r.state.CompareAndSwap(stateQueued, stateTaken) }

// queue hands requests to the committer.
type queue struct {
	mu     sync.Mutex // rank 3
	list   []*request
	closed bool
	wake   chan struct{} // buffered 1
}

func (q *queue) push(r *request) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return false
	}
	q.list = append(q.list, r)
	select {
	case q.wake <- struct{}{}:
	default:
	}
	return true
}

// takeAll empties the queue.
func (q *queue) takeAll() []*request {
	q.mu.Lock()
	defer q.mu.Unlock()
	list := q.list
	q.list = nil
	return list
}

// isIdle reports whether the queue is open and empty.
func (q *queue) isIdle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.closed && len(q.list) == 0
}

func (q *queue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.closed {
		q.closed = true
		close(q.wake)
	}
}

func (q *queue) isClosed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.closed
}

// submit hands a request over and waits for its outcome. When ctx ends first
// the request is withdrawn if the committer has not yet begun; else its
// outcome, some disk writes away, is the answer: the caller's data are in use.
func (s *Store) submit(ctx context.Context, op string, r *request) error {
	if !s.commitIfIdle(r) && !s.queue.push(r) {
		return errClosed(op)
	}
	select {
	case err := <-r.done:
		return err
	case <-ctx.Done():
	}
	if r.state.CompareAndSwap(stateQueued, stateWithdrawn) {
		return chunk.Ended(op, ctx)
	}
	return <-r.done
}
