package server

import (
	"context"
	"fmt"
	"sync/atomic"

	"google.golang.org/grpc/metadata"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/store"
)

// positions tells clients how far the group has come, and notices those that have seen
// more than it has now. See meta.HeaderPosition.
type positions struct {
	group   stateMachine
	applied func() store.Applied
	termAt  func(index uint64) uint64
	run     atomic.Pointer[state.Run] // the last that was read
}

var errWentBack = errs.E("", errs.IO, "the metadata servers went back to an older state; unmount and mount again", nil)

func (p *positions) termHistory() (l state.Lineage, applied uint64, err error) {
	err = p.group.viewAt(func(v kv.View, index uint64) (err error) {
		applied = index
		l, err = state.ReadLineage(v)
		return err
	})
	return l, applied, err
}

// current reads the state only until the run of a term has begun.
func (p *positions) current() (meta.Position, error) {
	run := p.run.Load() // first, so that it cannot begin after at
	at := p.applied()
	if run == nil || run.Term != at.Term {
		l, _, err := p.termHistory()
		if err != nil {
			return meta.Position{}, err
		}
		run = new(l.RunAt(at.Index))
		p.run.Store(run)
	}
	return meta.Position{Index: at.Index, Run: run.ID, Term: at.Term}, nil
}

// clientPosition reads meta.HeaderPosition.
func clientPosition(ctx context.Context) (seen meta.Position, ok bool) {
	for _, value := range metadata.ValueFromIncomingContext(ctx, meta.HeaderPosition) {
		_, err := fmt.Sscan(value, &seen.Index, &seen.Run, &seen.Term)
		return seen, err == nil
	}
	return seen, false
}

// check returns errWentBack if the group has lost what a client has seen. Only a confirmed
// leader can tell, because any other replica may be behind.
func (p *positions) check(ctx context.Context, seen meta.Position) error {
	found, err := maintenance.Recheck(ctx, p.group.confirmTerm, 0, func() (bool, error) {
		l, applied, err := p.termHistory()
		// A leader's first entries precede its run, so only their term tells them from lost ones.
		return l.Contains(chunk.Position{Index: seen.Index, Run: seen.Run}, applied) && p.termAt(seen.Index) <= seen.Term, err
	})
	if err == nil && !found {
		return errWentBack
	}
	return err
}

// announcer returns a function that makes the first frame of a stream's next message, or nil
// if the client knows the position.
func (p *positions) announcer(version uint8) func() ([]byte, error) {
	var sent meta.Position
	return func() ([]byte, error) {
		now, err := p.current()
		if err != nil || now == sent {
			return nil, err
		}
		sent = now
		return meta.EncodeFrameIn(nil, version, &now), nil
	}
}
