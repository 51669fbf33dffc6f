package server

import (
	"context"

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
			reply.Digests[i], err = c.digest(ctx, &req.Grant, req.Key, info)
		}
		if err != nil {
			return nil, err
		}
	}
	return reply, nil
}

// digest uses a remembered sum only for a provisional copy, since only provisional.put stores those.
func (c copies) digest(ctx context.Context, g *chunk.Grant, key chunk.DigestKey, info *storedCopy) (chunk.Digest, error) {
	if known := c.s.provisional.digests.get(info.ID); info.provisional && known != (keyedDigest{}) && known.key == key {
		return chunk.Digest{Info: info.Info, Sum: known.sum}, nil
	}
	var memory requestMemory
	defer memory.free()
	data := memory.take(int(info.Len))
	switch err := c.s.store.Read(ctx, *g, info.ID, 0, data); {
	case errs.Is(err, errs.Corrupt) || errs.Is(err, errs.IO) || errs.Is(err, errs.NotExist):
		return chunk.Digest{}, nil
	case err != nil:
		return chunk.Digest{}, err
	}
	return chunk.Digest{Info: info.Info, Sum: key.Sum(data)}, nil
}

// ofAnotherGroup reports whether a block here is not the one that the grant's group means by its id.
// A session that has seen an id can store other data under it for another group.
func ofAnotherGroup(g *chunk.Grant, info *storedCopy) bool {
	return info != nil && g.Owner.Group != 0 && info.Owner.Group != 0 && info.Owner.Group != g.Owner.Group
}

// foreign reports whether the block that is stored under id is of another group.
func (c copies) foreign(ctx context.Context, g *chunk.Grant, id chunk.BlockID) (bool, error) {
	lookup := *g
	lookup.Rights |= chunk.RightRead
	info, err := find(ctx, c.s.store, &lookup, id)
	return ofAnotherGroup(g, info), err
}

// hasOwn is Store.Has, except for the blocks of other groups.
func (c copies) hasOwn(ctx context.Context, g *chunk.Grant, ids []chunk.BlockID) ([]bool, error) {
	has, err := c.s.store.Has(ctx, *g, ids)
	for i := 0; i < len(has) && err == nil; i++ {
		if has[i] {
			var foreign bool
			foreign, err = c.foreign(ctx, g, ids[i])
			has[i] = !foreign
		}
	}
	return has, err
}

// deleteOwn deletes blocks, except for those of other groups.
func (c copies) deleteOwn(ctx context.Context, g *chunk.Grant, ids []chunk.BlockID) error {
	own := make([]chunk.BlockID, 0, len(ids))
	for _, id := range ids {
		if foreign, err := c.foreign(ctx, g, id); err != nil {
			return err
		} else if !foreign {
			own = append(own, id)
		}
	}
	return c.s.store.Delete(ctx, *g, own)
}

// read reads a copy that find has described. Of an absent one, only the store knows why,
// and what has been stored since was not checked.
func (c copies) read(ctx context.Context, g *chunk.Grant, id chunk.BlockID, found *storedCopy, off uint32, dst []byte) error {
	err := c.s.store.Read(ctx, *g, id, off, dst)
	if found == nil && err == nil {
		return absent(id)
	}
	return err
}
