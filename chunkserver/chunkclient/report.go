package chunkclient

import (
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
)

// Report announces the position of the grant's group and returns what the server knows
// about that group, after forgetting the failed reads in noted. Servers up to release
// da1075a answer errs.Unsupported.
func (c *Client) Report(ctx context.Context, g chunk.Grant, at chunk.Position, noted []chunk.BlockID) (chunk.Report, error) {
	var reply chunkrpc.ReportReply
	err := c.call(ctx, chunkrpc.Report, &chunkrpc.ReportRequest{Grant: g, Position: at, Noted: noted}, &reply)
	return reply.Report, err
}

// Owners adds a token, if add is not empty, to those that mark the owner of the group's
// objects in a bucket. It then removes some, and returns the rest. Servers up to release
// da1075a answer errs.Unsupported.
func (c *Client) Owners(ctx context.Context, g chunk.Grant, bucket, add string, remove []string) ([]string, error) {
	var reply chunkrpc.OwnersReply
	err := c.call(ctx, chunkrpc.Owners, &chunkrpc.OwnersRequest{Grant: g, Bucket: bucket, Add: add, Remove: remove}, &reply)
	return reply.Tokens, err
}

// Traffic replaces the allowances of the grant's group, and returns what its sessions have read
// since the previous call. Servers up to release da1075a answer errs.Unsupported.
func (c *Client) Traffic(ctx context.Context, g chunk.Grant, allowances []chunk.Allowance) ([]chunk.Reads, error) {
	var reply chunkrpc.TrafficReply
	err := c.call(ctx, chunkrpc.Traffic, &chunkrpc.TrafficRequest{Grant: g, Allowances: allowances}, &reply)
	return reply.Reads, err
}

// SetRoster voids the grants of the ended sessions of the grant's group. Servers up to release
// 5fe0fb56 answer errs.Unsupported.
func (c *Client) SetRoster(ctx context.Context, g chunk.Grant, roster chunk.Roster) error {
	return c.call(ctx, chunkrpc.SetRoster, &chunkrpc.RosterRequest{Grant: g, Roster: roster}, &chunkrpc.Empty{})
}

// Uploads replaces the pauses of the grant's group, and returns what its chunk.Metered sessions have
// stored since the previous call. Servers up to release 5fe0fb56 answer errs.Unsupported.
func (c *Client) Uploads(ctx context.Context, g chunk.Grant, pauses []chunk.Pause) ([]chunk.Info, error) {
	var reply chunkrpc.ListReply
	err := c.call(ctx, chunkrpc.Uploads, &chunkrpc.UploadsRequest{Grant: g, Pauses: pauses}, &reply)
	return reply.Infos, err
}
