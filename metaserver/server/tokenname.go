package server

import (
	"context"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// checkTokenName needs only the token, and not the cluster key.
func (s *Server) checkTokenName(ctx context.Context, q *meta.TokenNameCall) (*meta.Empty, error) {
	h := s.root
	claims, err := capability.Verify(h.guard.key.Public(), q.Token, h.clock.Now())
	if err != nil {
		return nil, err
	}
	return &meta.Empty{}, s.leading(ctx, claims.Group, func(_ *host, v kv.View) error {
		return state.CheckTokenName(v, claims.Drive, q.Name, q.Exact)
	})
}
