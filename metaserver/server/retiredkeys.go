package server

import (
	"context"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// verify reads a token of this cluster. If a staged rotation has retired its key, the
// signature proves nothing, and the caller must know the token.
func (g *guard) verify(token string, now time.Time) (k capability.Claims, retired bool, err error) {
	k, issuer, err := capability.Parse(token)
	if err != nil {
		return k, false, err
	}
	if held := g.key.Holds(issuer); !held && g.key.Follows(issuer) {
		retired = true
	} else if !held {
		issuer = g.key.Public()
	}
	k, err = capability.Verify(issuer, token, now)
	return k, retired, err
}

// checkCarried refuses a token of a retired key, unless it was in use at the rotation. Only a
// confirmed leader does so; any other replica may be behind, and fails with errs.Unavailable.
func (h *host) checkCarried(c *meta.Capability, token meta.TokenFacts) error {
	ctx, cancel := context.WithTimeout(h.ctx, statusTimeout)
	defer cancel()
	for confirmed := false; ; confirmed = true {
		var carried bool
		err := h.withView(func(v kv.View) (err error) {
			carried, err = state.IsCarried(v, c, &token)
			return err
		})
		if err == nil && carried {
			return nil
		} else if err == nil && confirmed {
			return errs.E("session.open", errs.Refused, "the token was signed with a key that has been rotated", nil).
				WithHint("ask the token's issuer for a new one")
		} else if err == nil {
			err = h.confirm(ctx)
		}
		if err != nil {
			return errs.E("session.open", errs.Unavailable, "", err)
		}
	}
}

func (s *Server) carryTokens(ctx context.Context, q *meta.GroupCall) (*meta.Empty, error) {
	if s.clusterVersion() < meta.ClusterV4 {
		return nil, errs.E("", errs.Version, "rotating the key needs cluster version 4", nil).WithHint("upgrade and start all metadata servers")
	}
	return s.inGroup(ctx, q.Group, &state.CarryTokens{})
}
