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

// find is the function find for a grant that need not have the right to read.
func (c copies) find(ctx context.Context, g *chunk.Grant, id chunk.BlockID) (*storedCopy, error) {
	lookup := *g
	lookup.Rights |= chunk.RightRead
	return find(ctx, c.s.store, &lookup, id)
}

// hasOwn is Store.Has, except for the blocks of other groups.
func (c copies) hasOwn(ctx context.Context, g *chunk.Grant, ids []chunk.BlockID) ([]bool, error) {
	has, err := c.s.store.Has(ctx, *g, ids)
	for i := 0; i < len(has) && err == nil; i++ {
		if !has[i] {
			continue
		}
		var info *storedCopy
		if info, err = c.find(ctx, g, ids[i]); err == nil {
			var foreign bool
			foreign, err = c.s.adoptions.isForeign(ctx, g, info)
			has[i] = !foreign
		}
	}
	return has, err
}

// deleteOwn deletes blocks, except for those of other groups.
func (c copies) deleteOwn(ctx context.Context, g *chunk.Grant, ids []chunk.BlockID) error {
	own, away := make([]chunk.BlockID, 0, len(ids)), map[uint64]bool{}
	for _, id := range ids {
		info, err := c.find(ctx, g, id)
		if err != nil {
			return err
		}
		if protected, err := c.s.adoptions.isElsewhere(ctx, g, info, away); err != nil {
			return err
		} else if !protected {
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
