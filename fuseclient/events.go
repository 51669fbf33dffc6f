package fuseclient

import (
	"context"

	"agentdrive/metaserver/meta"
)

// promptCloses is core.Config.PromptCloses: more files than an edit touches, and fewer than an installation.
const promptCloses = 16

func (c *Client) observer() meta.Observer {
	c.run.mu.Lock()
	auth := c.auth
	c.run.mu.Unlock()
	return meta.Observer{Group: c.run.group.Load(), Drive: auth.claims.Drive, Root: c.RootIno(), Session: c.CurrentSession(), Token: auth.token}
}

// Events implements kernel.EventSource. It fills in the call's Observer.
func (c *Client) Events(ctx context.Context, call meta.EventsCall) (*meta.EventsReply, error) {
	call.Observer = c.observer()
	reply := new(meta.EventsReply)
	return reply, c.run.client.Leader(ctx, call.Group, meta.CallEvents, &call, reply)
}

// Inspect implements kernel.EventSource. It fills in the call's Observer.
func (c *Client) Inspect(ctx context.Context, call meta.InspectCall) (*meta.InspectReply, error) {
	call.Observer = c.observer()
	reply := new(meta.InspectReply)
	return reply, c.run.client.Leader(ctx, call.Group, meta.CallInspect, &call, reply)
}
