package server

import (
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// fences keeps a delayed deletion from removing a block that has been moved back
// to this server since. See chunk.Grant.Fence.
type fences struct {
	mu     sync.Mutex
	latest map[uint32]chunk.FencingToken // by group
}

// run calls fn unless the grant's fencing token is outdated. No newer token is
// admitted until fn returns.
func (f *fences) run(op string, g *chunk.Grant, fn func() error) error {
	token, fenced := g.FencingToken()
	if !fenced {
		return fn()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if token.Before(f.latest[g.Owner.Group]) {
		return errs.E(op, errs.Stale, "the call has been superseded by a later one from the group's leader", nil)
	}
	f.latest[g.Owner.Group] = token
	return fn()
}

// forget admits any token of a group again.
func (f *fences) forget(group uint32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.latest, group)
}
