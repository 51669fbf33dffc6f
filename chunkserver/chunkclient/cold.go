package chunkclient

import (
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
)

// Cold returns the server as a store for reading cold blocks. Those reads delay no other call.
func (c *Client) Cold() chunk.Store { return coldStore{c} }

type coldStore struct{ *Client }

func (c coldStore) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	return c.read(ctx, g, id, off, dst, true)
}

// Convert has the server read a block and store its pieces as b says. It returns
// the layout with its Owner, Sums and frames.
func (c *Client) Convert(ctx context.Context, g chunk.Grant, b chunk.ColdBlock) (chunk.Layout, error) {
	if b.Layout.Encryption != nil {
		var layout chunk.Layout
		err := c.call(ctx, chunkrpc.Convert, &chunkrpc.ColdRequest{Grant: g, Block: b}, &layout)
		return layout, err
	}
	var reply chunkrpc.FetchReply
	err := c.call(ctx, chunkrpc.Convert, &chunkrpc.ColdRequest{Grant: g, Block: b}, &reply)
	b.Layout.Owner, b.Layout.Sums = reply.Owner, reply.Sums
	return b.Layout, err
}

// CheckDecrypts returns errs.Unsupported if the server is too old for encrypted objects.
func (c *Client) CheckDecrypts(ctx context.Context) error {
	return c.call(ctx, chunkrpc.Decrypts, &chunkrpc.Empty{}, &chunkrpc.Empty{})
}

// CheckSource has the server read the first byte of a block from a user's bucket. errs.Refused: the
// server cannot read the bucket. errs.Unsupported: it is too old.
// A source without a Name asks only whether the bucket answers, and gives errs.Unavailable if not.
func (c *Client) CheckSource(ctx context.Context, g chunk.Grant, b chunk.ColdBlock) error {
	return c.call(ctx, chunkrpc.CheckSource, &chunkrpc.ColdRequest{Grant: g, Block: b}, &chunkrpc.Empty{})
}

// RebuildShard has the server store a shard, which it copies or computes from the others.
func (c *Client) RebuildShard(ctx context.Context, g chunk.Grant, b chunk.ColdBlock, shard int) error {
	return c.call(ctx, chunkrpc.RebuildShard, &chunkrpc.ColdRequest{Grant: g, Block: b, Shard: uint8(shard)}, &chunkrpc.Empty{})
}

// PrepareBucket checks that the server can write, list and delete objects, and
// marks the bucket as used by this cluster.
func (c *Client) PrepareBucket(ctx context.Context, g chunk.Grant, bucket string) error {
	return c.call(ctx, chunkrpc.PrepareBucket, &chunkrpc.BucketRequest{Grant: g, Bucket: bucket}, &chunkrpc.Empty{})
}

// CheckBucket checks that the server can read the mark of PrepareBucket. Without a
// bucket, it only checks that the server supports cold blocks.
func (c *Client) CheckBucket(ctx context.Context, g chunk.Grant, bucket string) error {
	return c.call(ctx, chunkrpc.CheckBucket, &chunkrpc.BucketRequest{Grant: g, Bucket: bucket}, &chunkrpc.Empty{})
}

// DeleteObjects removes objects of the grant's group.
func (c *Client) DeleteObjects(ctx context.Context, g chunk.Grant, bucket string, ids []chunk.BlockID) error {
	return c.call(ctx, chunkrpc.DeleteObjects, &chunkrpc.BucketRequest{Grant: g, Bucket: bucket, IDs: ids}, &chunkrpc.Empty{})
}

// ListObjects returns the next chunk.MaxPerCall objects of the grant's group, with
// their ids only. A short answer is the end.
func (c *Client) ListObjects(ctx context.Context, g chunk.Grant, bucket string, after chunk.BlockID) ([]chunk.Info, error) {
	var reply chunkrpc.ListReply
	err := c.call(ctx, chunkrpc.ListObjects, &chunkrpc.BucketRequest{Grant: g, Bucket: bucket, After: after}, &reply)
	return reply.Infos, err
}

// ServiceRequest is the argument of CheckService.
type ServiceRequest = chunkrpc.ServiceRequest

// CheckService is CheckSource for a bucket at a given service. errs.Unsupported: the server is too old for that service.
func (c *Client) CheckService(ctx context.Context, r chunkrpc.ServiceRequest) error {
	if r.Service == (chunk.Service{}) {
		return c.CheckSource(ctx, r.Grant, chunk.ColdBlock{Len: 1, Layout: chunk.Layout{Source: &r.Source}})
	}
	return c.call(ctx, chunkrpc.CheckService, &r, &chunkrpc.Empty{})
}
