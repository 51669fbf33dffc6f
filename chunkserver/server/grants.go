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
	return s.checkFormation(op, g, rights)
}

// reaches returns the copy of a block, if a grant reaches it. One that is not here is
// errs.NotExist for every session, which makes a mount fetch its extent map again.
func (s *Server) reaches(ctx context.Context, g *chunk.Grant, id chunk.BlockID, proven bool) (*storedCopy, error) {
	info, err := find(ctx, s.store, g, id)
	if err == nil {
		err = s.provisional.allowRead(ctx, g, info)
	}
	switch {
	case err != nil:
		return nil, err
	case info == nil && g.Owner.Drive != 0 && g.Root != 0 && !proven:
		return nil, absent(id)
	case info != nil && !reachesOwner(g, &info.Owner, proven):
		return nil, unreachable(id)
	}
	return info, nil
}

func absent(id chunk.BlockID) error { return errs.E(opGet, errs.NotExist, "block "+id.String(), nil) }

// reachesOwner reports whether a grant may read a block of its group that o wrote. A proof does not
// reach beyond the drive, since a client of an older cluster can publish any id that its group does not know.
func reachesOwner(g *chunk.Grant, o *chunk.Owner, proven bool) bool {
	if g.Owner.Drive == 0 {
		return true
	}
	return o.Drive == g.Owner.Drive && (g.Root == 0 || proven || o.Session == g.Owner.Session)
}

func unreachable(id chunk.BlockID) error {
	return errs.E(opGet, errs.Refused, fmt.Sprintf("the grant does not reach block %s", id), nil).
		WithHint("a session reads the blocks of the files in its subtree")
}
