package volumes

import (
	"context"
	"time"

	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes/internal/record"
)

// Inventory returns the volumes of all workspaces, and what their drive groups report. It needs the cluster key.
func Inventory(ctx context.Context, mc *metaclient.Client) ([]*Volume, Reports, error) {
	c := &Catalog{meta: mc}
	all, err := record.List(ctx, c.meta, Kind+"/", decode)
	if err != nil {
		return nil, nil, err
	}
	reports, err := c.Reports(ctx, all...)
	return all, reports, err
}

// Unfinished returns "creation", "deletion" or "rollback" while a volume is in the middle of one, or
// else "". The program that began it must end it, so it is overdue if nothing has happened for a minute.
func (r Reports) Unfinished(v *Volume, now time.Time) (operation string, overdue bool) {
	since := v.Meta.UpdatedAt
	if h := v.Status.Holder; h != nil && h.Since.After(since) {
		since = h.Since
	}
	overdue = now.Sub(since) > startLimit
	switch {
	case v.Phase == PhaseCreating:
		return "creation", overdue && r[v.UID].Session == 0
	case v.Phase == PhaseDeleting:
		return "deletion", overdue
	case v.Status.RollingBack != "":
		return "rollback", overdue
	}
	return "", false
}
