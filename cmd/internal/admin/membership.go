package admin

import (
	"context"
	"fmt"
	"slices"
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
	if m, err := c.freshMap(ctx); err != nil {
		return err
	} else if call.ChangesLayout() && m.ClusterVersion < meta.GateGroupLayout {
		return errs.E("", errs.Version, "placing drive groups needs cluster version 3", nil).WithHint("upgrade and start all metadata servers")
	} else if call.CompressAfter != 0 && m.ClusterVersion < meta.GateCompression {
		return errs.E("", errs.Version, "compression needs cluster version 7", nil).WithHint("upgrade and start all metadata servers")
	}
	return c.mc.Leader(ctx, 0, meta.CallSetPolicy, &call, &meta.Empty{})
}

// transferPause is the wait while a transfer of leadership is in progress.
const transferPause = 100 * time.Millisecond

func (c *Client) freshMap(ctx context.Context) (*meta.MapReply, error) {
	m := new(meta.MapReply)
	return m, c.mc.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, m)
}

// TransferLeadership implements cli.Membership.
func (c *Client) TransferLeadership(ctx context.Context, to uint32) error {
	m, err := c.freshMap(ctx)
	for group := uint32(0); err == nil && group <= uint32(m.Groups); group++ {
		if group == 0 || m.Layout == nil || slices.Contains(m.Layout.Of(group).Servers, to) {
			err = c.transfer(ctx, meta.TransferCall{Group: group, To: to})
		}
	}
	return err
}

// Resign implements cli.Membership.
func (c *Client) Resign(ctx context.Context, id uint32) error {
	m, err := c.freshMap(ctx)
	switch {
	case err != nil:
	case !slices.Contains(m.MetaServerIDs(), id):
		err = errs.E("", errs.NotExist, fmt.Sprintf("there is no metaserver-%d", id), nil).WithHint("see `agentdrive server list`")
	case m.ClusterVersion < meta.GateResign:
		err = errs.E("", errs.Version, "this needs cluster version 3", nil).WithHint("run `agentdrive server lead` for another server")
	}
	for group := uint32(0); err == nil && group <= uint32(m.Groups); group++ {
		err = c.transfer(ctx, meta.TransferCall{Group: group, From: id})
	}
	return err
}

// transfer repeats a call until the new leader has answered it.
func (c *Client) transfer(ctx context.Context, call meta.TransferCall) error {
	for {
		err := c.mc.Leader(ctx, call.Group, meta.CallTransfer, &call, &meta.Empty{})
		if !errs.Is(err, errs.Again) || retry.Sleep(ctx, transferPause) != nil {
			return err
		}
	}
}
