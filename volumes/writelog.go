package volumes

import (
	"context"

	"agentdrive/metaserver/meta"
)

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
