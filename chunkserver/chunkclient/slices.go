package chunkclient

import (
	"context"

	"agentdrive/chunkserver/chunkrpc"
)

// CheckSlices returns errs.Unsupported if the server is too old to serve a chunk.Slice.
func (c *Client) CheckSlices(ctx context.Context) error {
	return c.call(ctx, chunkrpc.Slices, &chunkrpc.Empty{}, &chunkrpc.Empty{})
}

// CheckAdopts returns errs.Unsupported if the server cannot serve a drive that has moved to another group.
func (c *Client) CheckAdopts(ctx context.Context) error {
	return c.call(ctx, chunkrpc.Adopts, &chunkrpc.Empty{}, &chunkrpc.Empty{})
}
