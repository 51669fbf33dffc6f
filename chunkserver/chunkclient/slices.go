package chunkclient

import (
	"context"

	"agentdrive/chunkserver/chunkrpc"
)

// CheckSlices returns errs.Unsupported if the server is too old to serve a chunk.Slice.
func (c *Client) CheckSlices(ctx context.Context) error {
	return c.call(ctx, chunkrpc.Slices, &chunkrpc.Empty{}, &chunkrpc.Empty{})
}
