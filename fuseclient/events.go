package fuseclient

import (
	"context"

	"agentdrive/metaserver/fsevents"
)

// promptCloses is core.Config.PromptCloses: more files than an edit touches, and fewer than an installation.
const promptCloses = 16

func (c *Client) observer() fsevents.Observer {
	c.run.mu.Lock()
	auth := c.auth
	c.run.mu.Unlock()
	return fsevents.Observer{Group: c.run.group.Load(), Drive: auth.claims.Drive, Root: c.RootIno(), Session: c.CurrentSession(), Token: auth.token}
}

// Events implements kernel.EventSource. It fills in the call's Observer.
func (c *Client) Events(ctx context.Context, call fsevents.Call) (*fsevents.Reply, error) {
	call.Observer = c.observer()
	reply := new(fsevents.Reply)
	return reply, c.run.client.Leader(ctx, call.Group, fsevents.CallEvents, &call, reply)
}

// Inspect implements kernel.EventSource. It fills in the call's Observer.
func (c *Client) Inspect(ctx context.Context, call fsevents.InspectCall) (*fsevents.InspectReply, error) {
	call.Observer = c.observer()
	reply := new(fsevents.InspectReply)
	return reply, c.run.client.Leader(ctx, call.Group, fsevents.CallInspect, &call, reply)
}
