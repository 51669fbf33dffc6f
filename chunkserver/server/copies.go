package server

import (
	"context"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// copies keeps a modified client from making the copies of a block differ.
type copies struct{ s *Server }

// digests reads one block at a time, so that a caller has one request at the disk.
func (c copies) digests(ctx context.Context, req *chunkrpc.DigestsRequest) (wire.Message, error) {
	const op = "chunk.digests"
	if err := c.s.allowServer(op, &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	if err := chunk.CheckCount(op, len(req.IDs)); err != nil {
		return nil, err
	}
	reply := &chunkrpc.DigestsReply{Digests: make([]chunk.Digest, len(req.IDs))}
	for i, id := range req.IDs {
		info, err := find(ctx, c.s.store, &req.Grant, id)
		if info != nil {
			reply.Digests[i], err = c.digest(ctx, &req.Grant, req.Key, *info)
		}
		if err != nil {
			return nil, err
		}
	}
	return reply, nil
}

func (c copies) digest(ctx context.Context, g *chunk.Grant, key chunk.DigestKey, info chunk.Info) (chunk.Digest, error) {
	var memory requestMemory
	defer memory.free()
	data := memory.take(int(info.Len))
	switch err := c.s.store.Read(ctx, *g, info.ID, 0, data); {
	case errs.Is(err, errs.Corrupt) || errs.Is(err, errs.IO) || errs.Is(err, errs.NotExist):
		return chunk.Digest{}, nil
	case err != nil:
		return chunk.Digest{}, err
	}
	return chunk.Digest{Info: info, Sum: key.Sum(data)}, nil
}

// checkNotCold enforces chunk.NotOverCold. Reads would return the new block instead of the cold one.
func (c copies) checkNotCold(ctx context.Context, op string, g *chunk.Grant, id chunk.BlockID) error {
	if g.Rights&chunk.NotOverCold == 0 || c.s.cfg.Locate == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	switch cold, err := c.s.cfg.Locate(ctx, g.Owner.Group, id); {
	case err != nil:
		return errs.E(op, errs.Unavailable, fmt.Sprintf("cannot look up block %s", id), err)
	case cold != nil:
		return errs.E(op, errs.Exist, fmt.Sprintf("block %s is in cold storage", id), nil)
	}
	return nil
}

// ofAnotherGroup reports whether a block here is not the one that the grant's group means by its id.
// A session that has seen an id can publish other data under it in a group that does not know it.
func ofAnotherGroup(g *chunk.Grant, info *chunk.Info) bool {
	return info != nil && g.Owner.Group != 0 && info.Owner.Group != 0 && info.Owner.Group != g.Owner.Group
}

// deleteOwn deletes blocks, except for those of other groups.
func (c copies) deleteOwn(ctx context.Context, g *chunk.Grant, ids []chunk.BlockID) error {
	own, lookup := make([]chunk.BlockID, 0, len(ids)), *g
	lookup.Rights |= chunk.RightRead
	for _, id := range ids {
		info, err := find(ctx, c.s.store, &lookup, id)
		if err != nil {
			return err
		}
		if !ofAnotherGroup(g, info) {
			own = append(own, id)
		}
	}
	return c.s.store.Delete(ctx, *g, own)
}
