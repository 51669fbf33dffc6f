package roles

import (
	"context"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

// holdings returns the attached volumes. It does not wait for a group that has no leader.
func holdings(ctx context.Context, mc *metaclient.Client, v *View) ([]volumes.Holding, error) {
	if slices.ContainsFunc(v.Groups, func(g GroupView) bool { return g.Reply == nil }) {
		return nil, errs.E("", errs.Unavailable, "a group has no leader", nil)
	}
	if v.Map.ClusterVersion < meta.ClusterV2 { // it cannot have volumes
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return volumes.Holdings(ctx, mc)
}
