package volumes

import (
	"context"

	"agentdrive/metaserver/meta"
)

// SetTiers changes a volume's policy for cold blocks, which is that of its drive. It
// fills in the drive of call.
func (c *Catalog) SetTiers(ctx context.Context, v *Volume, call meta.TiersCall) error {
	drive, err := c.drive(ctx, v)
	if err != nil {
		return err
	}
	call.Group, call.Drive = drive.Group, drive.ID
	return c.meta.Leader(ctx, drive.Group, meta.CallSetTiers, &call, &meta.Empty{})
}
