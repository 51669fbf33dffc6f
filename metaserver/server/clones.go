package server

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/clones"
	"agentdrive/metaserver/meta"
)

// positionKept is how long a stream's position outlives it: far longer than a session.
const positionKept = 2 * time.Minute

// cloneDetector has the newest stream of each session, by the session's nonce. See
// package clones.
type cloneDetector struct {
	mu     sync.Mutex // guards newest, and the positions in it; leaf
	newest map[[16]byte]*followedStream
}

// followedStream follows one stream.
type followedStream struct {
	all      *cloneDetector
	claim    *clones.Claim // until the first message; nil if the client sent none
	nonce    [16]byte
	term     uint64
	position clones.Position
	replaced bool // it took the place of another stream
}

func (all *cloneDetector) follow(ctx context.Context) *followedStream {
	s := &followedStream{all: all}
	if values := metadata.ValueFromIncomingContext(ctx, clones.Header); len(values) > 0 {
		if claim, err := clones.DecodeClaim([]byte(values[0])); err == nil {
			s.claim, s.position.Stream = claim, claim.Stream
		}
	}
	return s
}

// received records a message that begins with the frame first. It fails if the
// stream comes from a copy of the session's client. Positions count only within
// a leader term: in between, another server may have received more.
func (s *followedStream) received(message []byte, first meta.Frame, leading func() (uint64, bool)) error {
	var nonce *[16]byte
	switch f := first.(type) {
	case *meta.Open:
		nonce = &f.Nonce
	case *meta.Resume:
		nonce = &f.Nonce
	}
	next := s.position // only this goroutine changes it
	next.Add(message)
	term, leads := uint64(0), false
	if nonce != nil {
		term, leads = leading()
	}
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.position = next
	if nonce == nil || next.Count > 1 {
		return nil
	}
	claim, last := s.claim, s.all.newest[*nonce]
	s.claim = nil
	if claim == nil || !leads {
		delete(s.all.newest, *nonce)
		return nil
	}
	if last != nil && last.term == term && !claim.Includes(last.position) {
		return errs.E("session.resume", errs.Expired, "another copy of this mount has used the session; was its virtual machine restored from a snapshot?", nil)
	}
	if s.all.newest == nil {
		s.all.newest = map[[16]byte]*followedStream{}
	}
	s.nonce, s.term, s.replaced = *nonce, term, last != nil
	s.all.newest[*nonce] = s
	return nil
}

// end is called when the stream receives nothing more.
func (s *followedStream) end(welcomed bool) {
	forget := func() {
		s.all.mu.Lock()
		defer s.all.mu.Unlock()
		if s.all.newest[s.nonce] == s {
			delete(s.all.newest, s.nonce)
		}
	}
	if welcomed || s.replaced {
		time.AfterFunc(positionKept, forget)
	} else {
		forget()
	}
}
