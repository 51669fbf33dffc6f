package metaclient

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// SetDirQuota changes the limits of a directory. A nil limit stays, and 0 removes one.
func (c *Client) SetDirQuota(ctx context.Context, drive, path string, maxBytes, maxFiles *uint64) (q meta.DirQuota, err error) {
	var d meta.DriveInfo
	if err := c.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: drive}, &d); err != nil {
		return q, err
	}
	limits := meta.QuotaCall{Group: d.Group, Drive: d.ID, MaxBytes: maxBytes, MaxFiles: maxFiles}
	err = c.Leader(ctx, d.Group, meta.CallSetDirQuota, &meta.DirQuotaCall{QuotaCall: limits, Path: []byte(path)}, &q)
	if errs.Is(err, errs.Unsupported) {
		err = errs.E("", errs.Version, "the metadata servers are too old for directory quotas", err).WithHint("upgrade them first")
	}
	return q, err
}

// DirQuotas lists the directory quotas of a drive.
func (c *Client) DirQuotas(ctx context.Context, group uint32, drive meta.DriveID) ([]meta.DirQuota, error) {
	var reply meta.DirQuotasReply
	err := c.Leader(ctx, group, meta.CallDirQuotas, &meta.GroupDriveCall{Group: group, Drive: drive}, &reply)
	if errs.Is(err, errs.Unsupported) { // an older server has none
		return nil, nil
	}
	return reply.Quotas, err
}
