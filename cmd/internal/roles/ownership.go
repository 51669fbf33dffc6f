package roles

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// AcceptRollback implements cli.Membership.
func (c *connection) AcceptRollback(ctx context.Context) (groups int, err error) {
	err = c.eachDriveGroup(ctx, func(group uint32) error {
		var reply meta.AcceptRollbackReply
		err := c.mc.Leader(ctx, group, meta.CallAcceptRollback, &meta.GroupCall{Group: group}, &reply)
		if reply.Accepted {
			groups++
		}
		return err
	})
	return groups, err
}

// ClaimBucket implements cli.Membership.
func (c *connection) ClaimBucket(ctx context.Context, bucket string) error {
	return c.eachDriveGroup(ctx, func(group uint32) error {
		return c.mc.Leader(ctx, group, meta.CallClaimBucket, &meta.BucketCall{Group: group, Bucket: bucket}, &meta.Empty{})
	})
}

func (c *connection) eachDriveGroup(ctx context.Context, call func(group uint32) error) error {
	m, err := c.mc.Map(ctx)
	for group := 1; err == nil && group <= m.Groups; group++ {
		err = call(uint32(group))
	}
	if errs.Is(err, errs.Unsupported) {
		return errs.E("", errs.Version, "the metadata servers are too old for this command", err).WithHint("upgrade them first")
	}
	return err
}

// addIncidents reports the states of a group that only an operator can end.
func (p *problems) addIncidents(v *View, g *meta.GroupReply) {
	if g.Restoring != "" {
		p.add(fmt.Sprintf("the restore of backup %s is incomplete", g.Restoring), "wait for it, or run `agentdrive restore` again to resume it")
	}
	if g.RolledBack {
		p.add(fmt.Sprintf("the metadata of group %d is older than the data on the chunkservers, so recent writes are missing and nothing is deleted", g.Group),
			"start the metaservers on their latest directories; if those are lost, run `agentdrive cluster accept-rollback`")
	}
	for _, id := range slices.Sorted(maps.Keys(g.Refused)) {
		refusal := g.Refused[id]
		// A stray server of another cluster is no problem of this one.
		if s := v.chunk(id); s == nil && len(v.Chunks) < v.Map.Copies || s != nil && s.Status == nil {
			p.add(refusal.Cause, refusal.Hint)
		}
	}
}
