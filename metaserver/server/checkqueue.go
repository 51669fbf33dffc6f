package server

import (
	"context"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const (
	// maxUnchecked bounds the bytes of a stream's messages that wait for a check.
	maxUnchecked = 1 << 20
	// checkPause keeps a client from reconnecting without pause while chunk servers are down.
	checkPause = 200 * time.Millisecond
)

// checkQueue passes a stream's frames to the core in order, and holds them while the blocks of an
// untrusted session are checked. What arrives during one check shares the next, and renewals
// overtake, so that a slow chunk server costs nobody its session.
type checkQueue struct {
	ctx     context.Context // of the stream
	streams *streamSet
	stream  *clientStream

	mu      sync.Mutex // guards the fields below
	waiting []meta.Frame
	size    int
	running chan struct{} // closed when run returns; nil if it passed on all frames
}

// add takes the frames of a message. It reports false if the stream has ended.
func (q *checkQueue) add(frames []meta.Frame, size int) bool {
	var now []meta.Frame
	q.mu.Lock()
	for _, f := range frames {
		if q.running == nil && !q.stream.trusted.Load() && len(blockRequests([]meta.Frame{f})) > 0 {
			q.running = make(chan struct{})
			go q.run(q.running)
		}
		if kind := f.FrameKind(); q.running == nil || kind == meta.FrameRenew || kind == meta.FrameSizeSeen {
			now = append(now, f)
		} else {
			q.waiting = append(q.waiting, f)
		}
	}
	if q.running != nil {
		q.size += size
	}
	full := q.size > maxUnchecked
	ok := q.pass(now) // before run can pass what follows
	q.mu.Unlock()
	return ok && (!full || q.drain())
}

// drain waits until no frame is held, and reports whether the stream goes on.
func (q *checkQueue) drain() bool {
	q.mu.Lock()
	running := q.running
	q.mu.Unlock()
	if running != nil {
		<-running
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.running == nil
}

func (q *checkQueue) run(done chan struct{}) {
	defer close(done)
	session := meta.SessionID(q.stream.session.Load()) // before the Welcome there is none, which fails the check
	for frames := q.take(); frames != nil; frames = q.take() {
		if requests := blockRequests(frames); len(requests) > 0 {
			if err := q.streams.blocks.check(q.ctx, session, requests); err != nil {
				q.refuse(session, err)
				return
			}
		}
		if !q.pass(frames) {
			return
		}
	}
}

func (q *checkQueue) take() (frames []meta.Frame) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if frames, q.waiting, q.size = q.waiting, nil, 0; frames == nil {
		q.running = nil
	}
	return frames
}

func (q *checkQueue) refuse(session meta.SessionID, err error) {
	s := q.streams
	if !errs.Is(err, errs.Invalid) {
		_ = retry.Sleep(q.ctx, checkPause) // the stream ends in any case
		q.stream.finish(errs.E("session.stream", errs.Unavailable, "", err))
		return
	}
	s.replica.log.Warn("ending a session", "group", s.replica.id, "session", uint64(session), "peer", q.stream.peer, "err", err)
	q.stream.send(&meta.Evicted{Err: asError(err)})
	q.stream.finish(nil)
	_, _ = s.guard.group.submit(s.ctx, &state.CloseSession{Session: session}) // otherwise it expires
}

// pass gives frames to the core, and reports whether the stream goes on.
func (q *checkQueue) pass(frames []meta.Frame) bool {
	return len(frames) == 0 || q.streams.deliver(q.ctx, q.stream, frames)
}
