package fuseclient

import (
	"context"

	"agentdrive/metaserver/meta"
)

// CheckUnused returns errs.Busy if a program on any mount has the file locked or open for writing. It needs
// write access, but not the cluster key. Servers of earlier releases answer a token with errs.Refused.
func (c *Client) CheckUnused(ctx context.Context, file meta.ReplacedFile) error {
	c.run.mu.Lock()
	auth := c.auth
	c.run.mu.Unlock()
	call := meta.CheckUnusedCall{Group: c.run.group.Load(), Drive: auth.claims.Drive, Files: []meta.ReplacedFile{file}, Token: auth.token}
	return c.run.client.Leader(ctx, call.Group, meta.CallCheckUnused, &call, new(meta.CheckUnusedReply))
}
