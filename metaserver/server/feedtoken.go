package server

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// guardedFeed serves the feed to peers with the cluster key, or with a token for the
// subtree.
func (s *Server) guardedFeed(ctx context.Context, q *meta.FeedCall) (*meta.FeedReply, error) {
	if rpc.HoldsKey(ctx) {
		return s.feed(ctx, q)
	}
	authorize := func() error {
		return s.leading(ctx, q.Group, func(h *host, v kv.View) error {
			k, err := h.checkToken(&meta.Capability{Drive: q.Drive, Path: q.Path, Mode: meta.ReadOnly, Token: []byte(q.Token)})
			if err != nil {
				return err
			}
			facts := factsOf(&k)
			if err := state.CheckRevoked(v, q.Drive, &facts); err != nil || q.Cursor == 0 {
				return err
			}
			// The caller chooses Root, so it must still be what the token's path names.
			now, _, err := state.ReadFeed(v, &meta.FeedCall{Drive: q.Drive, Path: q.Path}, &h.places)
			if err == nil && now.Root != q.Root {
				err = errs.E("feed", errs.Range, q.Path+" is another directory now", nil)
			}
			return err
		})
	}
	if err := authorize(); err != nil {
		return nil, err
	}
	r, err := s.feed(ctx, q)
	if err == nil && len(r.Changes) > 0 {
		err = authorize() // the call may have waited
	}
	return r, err
}
