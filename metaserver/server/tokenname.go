package server

import (
	"context"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// checkTokenName needs only the token, and not the cluster key.
func (s *Server) checkTokenName(ctx context.Context, q *meta.TokenNameCall) (*meta.Empty, error) {
	claims, _, err := s.root.guard.verify(q.Token, s.cfg.Clock.Now())
	if err != nil {
		return nil, err
	}
	return &meta.Empty{}, s.leading(ctx, claims.Group, func(h *host, v kv.View) error {
		if _, err := h.guard.checkToken(&meta.Capability{Drive: claims.Drive, Path: claims.Path, Mode: meta.ReadOnly, Token: []byte(q.Token)}); err != nil {
			return err
		}
		return state.CheckTokenName(v, claims.Drive, q.Name, q.Exact)
	})
}
