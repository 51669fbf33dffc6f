package volumes

import (
	"context"
	"strings"

	"agentdrive/metaserver/meta"
)

// WriteLogs returns the write logs that are open, by the UID of their volume.
func (c *Catalog) WriteLogs(ctx context.Context) (map[string]meta.WriteLogInfo, error) {
	groups, err := driveGroups(ctx, c.meta)
	if err != nil {
		return nil, err
	}
	logs := map[string]meta.WriteLogInfo{}
	for _, r := range groups {
		for _, log := range r.WriteLogs {
			logs[strings.TrimPrefix(log.Drive, meta.HiddenDrive(""))] = log
		}
	}
	return logs, nil
}

// DiscardWriteLog gives up the flushed writes in a log that the servers fail to recover,
// so that the volume can be attached again. It returns errs.Refused if there is no such log
// or, without force, if a chunk server that may have it does not answer.
func (c *Catalog) DiscardWriteLog(ctx context.Context, ref Ref, force bool) error {
	v, err := c.Get(ctx, ref)
	if err != nil {
		return err
	}
	drive, err := c.drive(ctx, v)
	if err != nil {
		return err
	}
	call := &meta.GroupDriveCall{Group: drive.Group, Drive: drive.ID, Force: force}
	return c.meta.Leader(ctx, drive.Group, meta.CallDiscardWriteLog, call, &meta.Empty{})
}
