package server

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func (s *Server) carryTokens(ctx context.Context, q *meta.GroupCall) (*meta.Empty, error) {
	if s.clusterVersion() < meta.ClusterV4 {
		return nil, errs.E("", errs.Version, "rotating the key needs cluster version 4", nil).WithHint("upgrade and start all metadata servers")
	}
	return s.inGroup(ctx, q.Group, &state.CarryTokens{})
}
