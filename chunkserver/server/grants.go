package server

import (
	"context"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// allow checks a grant for everything but the blocks that it reaches.
func (s *Server) allow(op string, g *chunk.Grant, rights uint8) error {
	if err := g.CheckSigned(op, s.cfg.Key); err != nil {
		return err
	}
	return g.Check(op, s.cfg.Cluster, rights, s.cfg.Now())
}

// allowServer is allow for calls that sessions have no business with.
func (s *Server) allowServer(op string, g *chunk.Grant, rights uint8) error {
	if err := s.allow(op, g, rights); err != nil {
		return err
	}
	if g.Owner.Drive != 0 {
		return errs.E(op, errs.Refused, "the call is for servers, not for sessions", nil).
			WithHint("a session reads and writes single blocks")
	}
	return nil
}

// owns checks that a session stores blocks as its own only.
func owns(op string, g *chunk.Grant, owner *chunk.Owner) error {
	if g.Owner.Drive != 0 && g.Owner != *owner {
		return errs.E(op, errs.Refused, fmt.Sprintf("session %d writes a block for session %d", g.Owner.Session, owner.Session), nil).
			WithHint("a session that has ended cannot write any more; mount again")
	}
	return nil
}

// reaches checks that a grant reaches a block. One that is not here is
// errs.NotExist for every session, which makes a mount fetch its extent map again.
func (s *Server) reaches(ctx context.Context, op string, g *chunk.Grant, id chunk.BlockID) error {
	if s.proven(g, id) {
		return nil
	}
	info, err := find(ctx, s.store, g, id)
	switch {
	case err != nil:
		return err
	case info != nil:
		return reachesOwner(op, g, id, &info.Owner)
	case g.Root == 0:
		return nil // the store knows why it is not here
	}
	return errs.E(op, errs.NotExist, fmt.Sprintf("block %s", id), nil)
}

// proven reports whether a grant reaches a block whoever wrote it.
func (s *Server) proven(g *chunk.Grant, id chunk.BlockID) bool {
	return g.Owner.Drive == 0 || g.Root != 0 && g.Proves(s.cfg.Key, id)
}

func reachesOwner(op string, g *chunk.Grant, id chunk.BlockID, o *chunk.Owner) error {
	if o.Group == g.Owner.Group && o.Drive == g.Owner.Drive && (g.Root == 0 || o.Session == g.Owner.Session) {
		return nil
	}
	return errs.E(op, errs.Refused, fmt.Sprintf("the grant does not reach block %s", id), nil).
		WithHint("a session reads the blocks of the files in its subtree")
}
