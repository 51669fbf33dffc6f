package admin

import (
	"context"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// Drain implements cli.Membership.
func (c *Client) Drain(ctx context.Context, call meta.DrainCall) error {
	return c.mc.Leader(ctx, 0, meta.CallDrain, &call, &meta.Empty{})
}

// Remove implements cli.Membership.
func (c *Client) Remove(ctx context.Context, call meta.RemoveCall) error {
	if _, err := c.mc.Map(ctx); err != nil { // the server that we know may be the one to go
		return err
	}
	return c.mc.Leader(ctx, 0, meta.CallRemove, &call, &meta.Empty{})
}

// SetPolicy implements cli.Membership.
func (c *Client) SetPolicy(ctx context.Context, call meta.PolicyCall) error {
	return c.mc.Leader(ctx, 0, meta.CallSetPolicy, &call, &meta.Empty{})
}

// transferPause is the wait while a transfer of leadership is in progress.
const transferPause = 100 * time.Millisecond

// TransferLeadership implements cli.Membership.
func (c *Client) TransferLeadership(ctx context.Context, to uint32) error {
	m, err := c.mc.Map(ctx)
	if err != nil {
		return err
	}
	for group := uint32(0); group <= uint32(m.Groups); {
		err := c.mc.Leader(ctx, group, meta.CallTransfer, &meta.TransferCall{Group: group, To: to}, &meta.Empty{})
		if err == nil {
			group++
		} else if !errs.Is(err, errs.Again) || retry.Sleep(ctx, transferPause) != nil {
			return err
		}
	}
	return nil
}
