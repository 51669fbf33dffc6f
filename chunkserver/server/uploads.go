package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

const (
	// pauseTTL ends the pauses of a leader that has gone silent.
	pauseTTL = 5 * time.Second
	// maxUploads bounds the report that waits for a group's leader.
	maxUploads = 1 << 16
)

// uploads stores the blocks of sessions, and enforces chunk.Metered.
type uploads struct {
	s *Server

	mu     sync.Mutex // guards the fields below; leaf
	stored map[uint32][]chunk.Info
	pauses map[uint32]pauses
}

type pauses struct {
	list    []chunk.Pause
	expires time.Duration
}

func newUploads(s *Server) *uploads {
	return &uploads{s: s, stored: map[uint32][]chunk.Info{}, pauses: map[uint32]pauses{}}
}

func (u *uploads) put(ctx context.Context, op string, g *chunk.Grant, b chunk.Block) error {
	metered := g.Rights&chunk.Metered != 0
	if metered {
		if err := u.allow(op, g); err != nil {
			return err
		}
	}
	if err := u.s.provisional.allowPut(ctx, op, g, b.ID); err != nil {
		return err
	}
	err := u.s.tenants.inOrder(g.Owner, len(b.Data), func() error { return u.s.provisional.put(ctx, g, b) })
	if metered { // a refused block has used bandwidth too
		u.note(chunk.Info{ID: b.ID, Owner: g.Owner, Len: uint32(len(b.Data))})
	}
	return err
}

func (u *uploads) allow(op string, g *chunk.Grant) error {
	if err := u.s.rosters.allow(op, g); err != nil {
		return err // nothing would sweep the block
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	o, p := g.Owner, u.pauses[g.Owner.Group]
	covers := func(p chunk.Pause) bool { return p.Drive == o.Drive && p.First <= o.Session && o.Session <= p.Last }
	if monotonic() < p.expires && slices.ContainsFunc(p.list, covers) {
		return errs.E(op, errs.Again, "too many blocks were stored beyond the drive's quota or bandwidth limit", nil)
	}
	return nil
}

func (u *uploads) note(b chunk.Info) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if list := u.stored[b.Owner.Group]; len(list) < maxUploads {
		u.stored[b.Owner.Group] = append(list, b)
	}
}

func (u *uploads) exchange(_ context.Context, req *chunkrpc.UploadsRequest) (wire.Message, error) {
	if err := u.s.allowServer("chunk.uploads", &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	group := req.Grant.Owner.Group
	reply := &chunkrpc.ListReply{Infos: u.stored[group]}
	u.stored[group], u.pauses[group] = nil, pauses{req.Pauses, monotonic() + pauseTTL}
	return reply, nil
}
