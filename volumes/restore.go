package volumes

import (
	"context"

	"agentdrive/volumes/internal/record"
)

// ReleaseAll frees the volumes of all workspaces. It is for a restored cluster,
// whose records still name the holders in the original.
func (c *Catalog) ReleaseAll(ctx context.Context) error {
	all, err := record.List(ctx, c.meta, Kind+"/", decode)
	for _, v := range all {
		if err == nil && v.Status.Holder != nil {
			err = c.Release(ctx, v.Ref, v.Status.Holder.Token)
		}
		if err == nil && v.isReserved() {
			err = c.EndReservation(ctx, v.Ref, v.Status.Reserved.Workload)
		}
	}
	return err
}
