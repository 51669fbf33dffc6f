package metaclient

import (
	"context"

	"agentdrive/metaserver/meta"
)

// Locks lists the file locks of a drive. With a token, the call's Group and Drive must be those of
// the token; otherwise Locks finds them by the drive's name.
func (c *Client) Locks(ctx context.Context, drive string, call meta.LocksCall) (reply meta.LocksReply, err error) {
	if call.Token != "" {
		err = c.CheckTokenName(ctx, call.Group, meta.TokenNameCall{Token: call.Token, Name: drive, Exact: true})
	} else {
		var d meta.DriveInfo
		err = c.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: drive}, &d)
		call.Group, call.Drive = d.Group, d.ID
	}
	if err == nil {
		err = tooOldTo("list locks", c.Leader(ctx, call.Group, meta.CallLocks, &call, &reply))
	}
	return reply, err
}
