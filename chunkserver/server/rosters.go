package server

import (
	"context"
	"fmt"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// rosters keeps ended sessions from using grants that have not expired yet. It is not
// stored: a leader repeats its roster for as long as that voids any grant.
type rosters struct {
	mu      sync.RWMutex
	byGroup map[uint32]chunk.Roster
}

// set ignores a roster that a newer one has overtaken.
func (r *rosters) set(group uint32, roster chunk.Roster) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byGroup == nil {
		r.byGroup = map[uint32]chunk.Roster{}
	}
	if old := r.byGroup[group]; roster.Next > old.Next || roster.Until > old.Until {
		r.byGroup[group] = roster
	}
}

func (r *rosters) allow(op string, g *chunk.Grant) error {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if roster := r.byGroup[g.Owner.Group]; g.Owner.Drive != 0 && roster.Voids(g) {
		return errs.E(op, errs.Refused, fmt.Sprintf("session %d has ended", g.Owner.Session), nil).WithHint("open a new session")
	}
	return nil
}

func (s *Server) setRoster(_ context.Context, req *chunkrpc.RosterRequest) (wire.Message, error) {
	if err := s.allowServer("chunk.roster", &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	s.rosters.set(req.Grant.Owner.Group, req.Roster)
	return &chunkrpc.Empty{}, nil
}
