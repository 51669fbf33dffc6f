package admin

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// AcceptRollback implements cli.Membership.
func (c *Client) AcceptRollback(ctx context.Context) (groups int, err error) {
	err = c.eachGroup(ctx, 0, func(group uint32) error {
		var reply meta.AcceptRollbackReply
		err := c.mc.Leader(ctx, group, meta.CallAcceptRollback, &meta.GroupCall{Group: group}, &reply)
		if reply.Accepted {
			groups++
		}
		return err
	})
	return groups, err
}

// ClaimBucket implements cli.Membership.
func (c *Client) ClaimBucket(ctx context.Context, bucket string) error {
	return c.eachGroup(ctx, 1, func(group uint32) error {
		return c.mc.Leader(ctx, group, meta.CallClaimBucket, &meta.BucketCall{Group: group, Bucket: bucket}, &meta.Empty{})
	})
}

func (c *Client) eachGroup(ctx context.Context, first int, call func(group uint32) error) error {
	m, err := c.mc.Map(ctx)
	for group := first; err == nil && group <= m.Groups; group++ {
		err = call(uint32(group))
	}
	if errs.Is(err, errs.Unsupported) {
		return errs.E("", errs.Version, "the metadata servers are too old for this command", err).WithHint("upgrade them first")
	}
	return err
}
