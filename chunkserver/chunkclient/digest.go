package chunkclient

import (
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
)

// Digests describes the server's copies, in the order of ids. From a server up to release
// 5fe0fb56 it fetches them.
func (c *Client) Digests(ctx context.Context, g chunk.Grant, key chunk.DigestKey, ids []chunk.BlockID) ([]chunk.Digest, error) {
	var reply chunkrpc.DigestsReply
	err := c.call(ctx, chunkrpc.Digests, &chunkrpc.DigestsRequest{Grant: g, Key: key, IDs: ids}, &reply)
	if errs.Is(err, errs.Unsupported) {
		return c.fetchDigests(ctx, g, key, ids)
	}
	if err == nil && len(reply.Digests) != len(ids) {
		return nil, c.malformed("chunk.digests", len(reply.Digests), len(ids))
	}
	return reply.Digests, err
}

func (c *Client) fetchDigests(ctx context.Context, g chunk.Grant, key chunk.DigestKey, ids []chunk.BlockID) ([]chunk.Digest, error) {
	digests := make([]chunk.Digest, len(ids))
	for i, id := range ids {
		b, err := c.Fetch(ctx, g, id)
		if err == nil {
			digests[i] = chunk.Digest{Info: chunk.Info{ID: id, Owner: b.Owner, Len: uint32(len(b.Data))}, Sum: key.Sum(b.Data)}
		} else if !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.Corrupt) {
			return nil, err
		}
	}
	return digests, nil
}
