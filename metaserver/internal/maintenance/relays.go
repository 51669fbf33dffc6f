package maintenance

import (
	"context"
	"errors"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
)

// relays reaches buckets through chunk servers, which alone have the credentials. It
// is used for one pass.
type relays struct {
	m       *Worker
	servers map[chunk.ServerID]chunk.Status // that answer; nil until they are needed
}

// call tries the chunk servers in turn, until one succeeds or finds an object damaged.
func (r *relays) call(ctx context.Context, fn func(context.Context, chunk.ServerID, *chunkclient.Client) error) error {
	if r.servers == nil {
		r.servers = r.m.Probe(ctx)
	}
	failure := error(errNoRelay)
	for id := range r.servers {
		err := r.m.call(ctx, id, convertTimeout, func(ctx context.Context, c *chunkclient.Client) error { return fn(ctx, id, c) })
		switch {
		case err == nil || errs.Is(err, errs.Corrupt):
			return err
		case !errs.Is(err, errs.Unsupported):
			failure = err
		case errors.Is(failure, errNoRelay):
			failure = errs.E("", errs.Version, "the chunk servers are too old for the S3 tier", nil).WithHint("upgrade them")
		}
	}
	return failure
}

var errNoRelay = errs.E("", errs.Unavailable, "no chunk server answers", nil)

func (r *relays) owners(ctx context.Context, bucket, add string, remove []string) (tokens []string, err error) {
	err = r.call(ctx, func(ctx context.Context, _ chunk.ServerID, c *chunkclient.Client) error {
		tokens, err = c.Owners(ctx, r.m.Grant(chunk.RightRead|chunk.RightWrite), bucket, add, remove)
		return err
	})
	return tokens, err
}

func (r *relays) listObjects(ctx context.Context, bucket string, after chunk.BlockID) (page []chunk.Info, err error) {
	err = r.call(ctx, func(ctx context.Context, _ chunk.ServerID, c *chunkclient.Client) error {
		if err = c.CheckBucket(ctx, r.m.Grant(chunk.RightRead), bucket); err == nil {
			page, err = c.ListObjects(ctx, r.m.Grant(chunk.RightRead), bucket, after)
		}
		return err
	})
	return page, err
}
