package metaclient

import (
	"context"

	"agentdrive/metaserver/meta"
)

// SetSharedPages sets whether the writable mounts of a drive, and of its later forks, share the pages of large files.
func (c *Client) SetSharedPages(ctx context.Context, drive string, on bool) error {
	if err := c.needVersion(ctx, meta.GateSharedPages, "sharing pages"); err != nil {
		return err
	}
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	return c.Leader(ctx, d.Group, meta.CallSetSharedPages, &meta.SharedPagesCall{Group: d.Group, Drive: d.ID, On: on}, &meta.Empty{})
}
