package volumes

import (
	"context"

	"agentdrive/metaserver/meta"
)

// ReleaseAll frees the volumes of all workspaces. It is for a restored cluster,
// whose records still name the holders in the original.
func (c *Catalog) ReleaseAll(ctx context.Context) error {
	for call := (meta.RecordsCall{Prefix: Kind + "/"}); ; {
		var page meta.RecordsReply
		if err := c.meta.Leader(ctx, 0, meta.CallRecords, &call, &page); err != nil || len(page.Records) == 0 {
			return err
		}
		for _, rec := range page.Records {
			v, err := decode(rec)
			if err == nil && v.Status.Holder != nil {
				err = c.Release(ctx, v.Ref, v.Status.Holder.Token)
			}
			if err == nil && v.isReserved() {
				err = c.EndReservation(ctx, v.Ref, v.Status.Reserved.Workload)
			}
			if err != nil {
				return err
			}
			call.After = rec.Key
		}
	}
}
