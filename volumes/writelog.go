package volumes

import (
	"context"
	"strings"

	"agentdrive/metaserver/meta"
)

// WriteLogs returns the write logs that are open, by the UID of their volume.
func (c *Catalog) WriteLogs(ctx context.Context) (map[string]meta.WriteLogInfo, error) {
	m, err := c.meta.Map(ctx)
	if err != nil {
		return nil, err
	}
	logs := map[string]meta.WriteLogInfo{}
	for group := 1; group <= m.Groups; group++ {
		r, err := c.meta.Group(ctx, meta.GroupCall{Group: uint32(group)})
		if err != nil {
			return nil, err
		}
		for _, log := range r.WriteLogs {
			logs[strings.TrimPrefix(log.Drive, meta.HiddenDrive(""))] = log
		}
	}
	return logs, nil
}

// DiscardWriteLog gives up the flushed writes in a log that the servers fail to recover,
// so that the volume can be attached again. It returns errs.Refused if there is no such log.
func (c *Catalog) DiscardWriteLog(ctx context.Context, ref Ref) error {
	v, err := c.Get(ctx, ref)
	if err != nil {
		return err
	}
	drive, err := c.drive(ctx, v)
	if err != nil {
		return err
	}
	call := &meta.GroupDriveCall{Group: drive.Group, Drive: drive.ID}
	return c.meta.Leader(ctx, drive.Group, meta.CallDiscardWriteLog, call, &meta.Empty{})
}
