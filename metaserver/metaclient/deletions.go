package metaclient

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Leader repeats a call whose outcome an election has hidden, and a repeated deletion finds nothing. So each
// deletion looks its target up first. A relayed client leaves that to the control plane, which repeats the calls.

// DeleteDrive deletes a drive, or completes its interrupted deletion. It leaves a later drive of the name alone.
// errs.Busy: the drive is mounted, and call.Force is not set.
func (c *Client) DeleteDrive(ctx context.Context, call meta.DriveCall) error {
	if c.relay == nil && call.Only == 0 {
		d, err := c.findLiveDrive(ctx, call.Name)
		if err == nil {
			call.Only = d.ID
		} else if errs.Is(err, errs.Unavailable) { // a lost or half deleted drive cannot be found, but can be deleted
			return err
		}
	}
	err := c.Leader(ctx, 0, meta.CallDelete, &call, &meta.Empty{})
	if call.Only != 0 && errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}

// DeleteSnapshot deletes a snapshot, but not its forks. errs.Busy: it is mounted, and force is not set.
func (c *Client) DeleteSnapshot(ctx context.Context, drive, name string, force bool) error {
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	return c.DeleteSnapshotWith(ctx, meta.SnapshotCall{Group: d.Group, Drive: d.ID, Name: name, Force: force})
}

// DeleteSnapshotWith is DeleteSnapshot for a drive that the caller has found.
func (c *Client) DeleteSnapshotWith(ctx context.Context, call meta.SnapshotCall) error {
	existed := false
	if c.relay == nil {
		lookup := meta.InspectSnapshotCall{Group: call.Group, Drive: call.Drive, Name: call.Name}
		err := c.Leader(ctx, call.Group, meta.CallInspectSnapshot, &lookup, new(meta.InspectSnapshotReply))
		if errs.Is(err, errs.Unavailable) { // servers before release 0.7 lack the call
			return err
		}
		existed = err == nil
	}
	err := c.Leader(ctx, call.Group, meta.CallDeleteSnapshot, &call, &meta.Empty{})
	if existed && errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}
