package server

import (
	"context"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// allow checks a grant's signature, cluster, expiry and rights. Which blocks the grant may read is
// decided by reaches.
func (s *Server) allow(op string, g *chunk.Grant, rights uint8) error {
	if err := g.CheckSigned(op, s.cfg.Key); err != nil {
		return err
	}
	return g.Check(op, s.cfg.Cluster, rights, s.cfg.Now())
}

// allowServer is allow for calls that only servers may make, such as listing and deleting blocks.
func (s *Server) allowServer(op string, g *chunk.Grant, rights uint8) error {
	if err := s.allow(op, g, rights); err != nil {
		return err
	}
	if g.Owner.Drive != 0 {
		return errs.E(op, errs.Refused, "the call is for servers, not for sessions", nil).
			WithHint("a session reads and writes single blocks")
	}
	return s.checkClusterIncarnation(op, g, rights)
}

// reaches returns this server's copy of a block if the grant may read it. proven says that the call
// carried a valid proof for the block. If there is no copy here, the result is nil or errs.NotExist.
//
// A missing block is never reported as refused, even to a session that could not have read it.
// Compaction may have replaced the block, and errs.NotExist makes a mount fetch its extent map again.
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

// reachesOwner reports whether a grant may read a block that the owner o wrote. The caller has checked
// that the block belongs to the grant's group.
//
// Even with a proof, the block must be of the grant's drive. (For a block that a fork has from a
// relative, the proof names that relative, and applyProof has put it into the grant.) In an older
// cluster, a client can publish any id that its group does not know, including the id of another
// group's block. The leader then puts a proof for that id into the client's extent map.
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
