package chunkclient

import (
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
)

// Append is Put for a block of a write log; see chunk.CheckAppend. Only a server's grant
// stores markers. A server that is too old for write logs is errs.Unavailable.
func (c *Client) Append(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	req := chunkrpc.PutRequest{Grant: g, ID: b.ID, Owner: b.Owner, Sums: b.Sums}
	return c.data.do(ctx, &call{
		op: "chunk.append", kind: chunkrpc.Append, req: &req, payload: b.Data, reply: &chunkrpc.Empty{}, dst: []byte{},
	})
}
