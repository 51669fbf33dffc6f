package chunkclient

import (
	"context"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/iobuf"
)

// A small read costs mostly system calls and wake-ups, at both ends. So the reads that a session makes
// at about the same time share one exchange. While an exchange is on its way, the next batch waits for half
// of the concurrent reads. So sixteen travel as two batches, and the server works on one while the client prepares the other.

const (
	maxBatchedRead = 16 << 10
	maxBatch       = 32
	// fewReads at a time never wait for each other.
	fewReads = 4
	// maxGather is how long a batch waits for more reads, because those on their way may be stuck.
	maxGather = 4 * time.Millisecond
)

// batch is a set of reads that another read's goroutine sends with its own.
type batch struct {
	riders []*rider
	ready  chan struct{} // closed when the batch takes no more riders
	done   chan struct{} // closed when their results are set
}

// rider is a read in a batch. It has memory of its own, so that its caller can leave at any time.
type rider struct {
	call
	reply    chunkrpc.GetReply
	buffer   *iobuf.Buffer
	answered bool
	err      error
}

// batchQueue has the small reads of one session. Sessions share no batch, because a server makes each wait for its own turn.
type batchQueue struct {
	sent int    // reads on their way
	open *batch // or nil
}

// sendIfDue closes the open batch if it is large enough for so many concurrent reads.
func (q *batchQueue) sendIfDue(depth int) {
	if q.open != nil && (q.sent == 0 || depth <= fewReads || q.open.size() >= min(depth/2, maxBatch)) {
		q.send()
	}
}

func (q *batchQueue) send() {
	close(q.open.ready)
	q.sent, q.open = q.sent+q.open.size(), nil
}

func (b *batch) size() int { return 1 + len(b.riders) }

// batches is safe for concurrent use.
type batches struct {
	mu     sync.Mutex // guards the queues and their open batches; leaf
	queues map[chunk.Owner]*batchQueue
	depth  int // the most concurrent reads of a session lately
}

// join adds a read to the session's open batch. If there is none, it opens one and returns no rider: the caller must send that batch.
func (s *batches) join(session chunk.Owner, c *call) (b *batch, r *rider) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.queues[session]
	if q == nil {
		q = new(batchQueue)
		s.queues[session] = q
	}
	if q.open == nil {
		q.open = &batch{ready: make(chan struct{}), done: make(chan struct{})}
	} else {
		r = &rider{call: *c, buffer: iobuf.Get(len(c.dst))}
		r.call.reply, r.dst = &r.reply, r.buffer.Bytes
		q.open.riders = append(q.open.riders, r)
	}
	b = q.open
	s.depth = max(s.depth, q.sent+b.size())
	q.sendIfDue(s.depth)
	return b, r
}

// gather returns when the batch is closed.
func (s *batches) gather(session chunk.Owner, b *batch) {
	select {
	case <-b.ready:
		return
	default:
	}
	timer := time.AfterFunc(maxGather, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if q := s.queues[session]; q != nil && q.open == b {
			q.send()
		}
	})
	<-b.ready
	timer.Stop()
}

// finish follows the exchange of a batch.
func (s *batches) finish(session chunk.Owner, b *batch) {
	close(b.done)
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.queues[session]
	q.sent -= b.size()
	s.depth = max(s.depth-1, 0)
	q.sendIfDue(s.depth)
	if q.sent == 0 {
		delete(s.queues, session)
	}
}

// doInBatch is do for a small Get. A read that its batch leaves unanswered is repeated alone.
func (l *lanes) doInBatch(ctx context.Context, session chunk.Owner, c *call, reply *chunkrpc.GetReply) error {
	b, r := l.batches.join(session, c)
	if r == nil {
		return l.lead(ctx, session, b, c)
	}
	select {
	case <-b.done:
	case <-ctx.Done():
		return chunk.Ended(c.op, ctx)
	}
	defer r.buffer.Free()
	if !r.answered {
		return l.do(ctx, c)
	}
	if r.err == nil {
		*reply = r.reply
		copy(c.dst, r.dst)
	}
	return r.err
}

// lead sends a batch.
func (l *lanes) lead(ctx context.Context, session chunk.Owner, b *batch, c *call) error {
	l.batches.gather(session, b)
	if len(b.riders) == 0 {
		defer l.batches.finish(session, b)
		return l.do(ctx, c)
	}
	// One of the blocks may have moved to a bucket that hangs.
	limited, cancel := context.WithTimeout(ctx, silentRead)
	defer cancel()
	c.riders = b.riders
	err := l.do(limited, c)
	l.batches.finish(session, b)
	if err != nil && limited.Err() != nil {
		c.riders = nil
		return l.do(ctx, c)
	}
	return err
}
