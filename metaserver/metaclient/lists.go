package metaclient

import (
	"context"

	"agentdrive/metaserver/meta"
)

// Drives lists all drives by name.
func (c *Client) Drives(ctx context.Context) ([]meta.DriveInfo, error) {
	var all []meta.DriveInfo
	for call := (meta.DrivesCall{Paged: true}); ; call.After = all[len(all)-1].Name {
		var page meta.DrivesReply
		if err := c.Leader(ctx, 0, meta.CallDrives, &call, &page); err != nil {
			return nil, err
		}
		all = append(all, page.Drives...)
		if !page.More || len(page.Drives) == 0 {
			return all, nil
		}
	}
}

// Group returns a leader's report on its group, with all pages of its lists.
func (c *Client) Group(ctx context.Context, call meta.GroupCall) (*meta.GroupReply, error) {
	call.Paged = true
	all := new(meta.GroupReply)
	err := c.Leader(ctx, call.Group, meta.CallGroup, &call, all)
	for err == nil && all.More {
		if n := len(all.Drives); n > 0 {
			call.AfterDrive = all.Drives[n-1].ID
		}
		if n := len(all.Sessions); n > 0 {
			call.AfterSession = all.Sessions[n-1].ID
		}
		var page meta.GroupReply
		err = c.Leader(ctx, call.Group, meta.CallGroup, &call, &page)
		all.Drives, all.Sessions = append(all.Drives, page.Drives...), append(all.Sessions, page.Sessions...)
		all.More = page.More
	}
	if err != nil {
		return nil, err
	}
	return all, nil
}
