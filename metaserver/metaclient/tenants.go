package metaclient

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// SetLimits changes the rate limits of a drive. A nil limit stays, and 0 removes one.
func (c *Client) SetLimits(ctx context.Context, drive string, maxOps, maxBandwidth *uint64) error {
	var d meta.DriveInfo
	if err := c.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: drive}, &d); err != nil {
		return err
	}
	call := meta.LimitsCall{Group: d.Group, Drive: d.ID, MaxOps: maxOps, MaxBandwidth: maxBandwidth}
	return tooOldTo("limit rates", c.Leader(ctx, d.Group, meta.CallSetLimits, &call, &meta.Empty{}))
}

// Activity lists what the drives of a group are doing. An older leader is errs.Version.
func (c *Client) Activity(ctx context.Context, group uint32) (drives []meta.DriveActivity, err error) {
	for call := (meta.ActivityCall{Group: group}); ; call.After = drives[len(drives)-1].ID {
		var page meta.ActivityReply
		err := c.Leader(ctx, group, meta.CallActivity, &call, &page)
		drives = append(drives, page.Drives...)
		if err != nil || !page.More {
			return drives, tooOldTo("report activity", err)
		}
	}
}

func tooOldTo(what string, err error) error {
	if errs.Is(err, errs.Unsupported) {
		return errs.E("", errs.Version, "the metadata servers are too old to "+what, err).WithHint("upgrade them first")
	}
	return err
}
