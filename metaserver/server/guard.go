package server

import (
	"context"
	"errors"
	"fmt"
	"path"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// guard is what a group needs to check tokens and to make grants.
type guard struct {
	key     *trust.Key
	cluster [16]byte
}

// grantTTL is how long a session's block grant is valid. It is renewed with the session
// every few seconds; the rest is a margin for clock skew. A chunk.Roster ends it sooner.
const grantTTL = 60 * time.Second

func endsSessions(e *state.Entry) bool {
	for _, item := range e.Items {
		switch item.Internal.(type) {
		case *state.CloseSession, *state.DropDrive, *state.DeleteSnapshot:
			return true
		}
	}
	return false
}

// sign makes a session's grant valid. now is Unix nanoseconds.
func (h *host) sign(g *chunk.Grant, now int64) {
	g.Cluster, g.Owner.Group = h.guard.cluster, h.id
	g.Expires = now/1e9 + int64(grantTTL/time.Second)
	if g.Root != 0 && h.blocksConfined() {
		g.Rights |= chunk.SlicesOnly
	}
	g.Sign(h.guard.key)
}

// admit checks the tokens in a client's frames. The core sees what they say, and
// never a token. An error ends the stream.
func (h *host) admit(st *clientStream, frames []meta.Frame) error {
	for _, f := range frames {
		switch f := f.(type) {
		case *meta.Open:
			c := &f.Capability
			k, err := h.checkToken(c)
			if err != nil {
				return err
			}
			c.Token, c.Facts = nil, factsOf(&k)
			h.guard.bind(&f.Nonce)
		case *meta.Resume:
			h.guard.bind(&f.Nonce)
		case *meta.Renew:
			if len(f.Token) == 0 {
				continue
			}
			token, session := string(f.Token), meta.SessionID(st.session.Load())
			f.Token = nil
			// The client sends a token until a renewal is answered, so the token must be
			// committed first. Otherwise a change of leader could lose it.
			if err := h.retoken(session, token); err != nil {
				h.log.Warn("session keeps its old token", "group", h.id, "session", uint64(session), "err", err)
			}
		}
	}
	return nil
}

// bind ties a session's secret to a key that has replaced another at once. A session needs no token to resume,
// so it would otherwise outlive the key that admitted it.
func (g *guard) bind(nonce *[16]byte) {
	if g.key.Rotated() {
		copy(nonce[:], g.key.LastingCode("session", nonce[:]))
	}
}

// checkToken verifies the token of a capability, and that it allows it.
func (h *host) checkToken(c *meta.Capability) (capability.Claims, error) {
	if len(c.Token) == 0 {
		return capability.Claims{}, errs.E("session.open", errs.Refused, "a session needs a token", nil).
			WithHint("mount with --token-file, or where the cluster's key is")
	}
	k, retired, err := h.guard.verify(string(c.Token), h.clock.Now())
	if err != nil {
		return k, err
	}
	switch dir := path.Clean(c.Path); {
	case k.Drive != c.Drive || k.Group != h.id:
		err = errs.E("session.open", errs.Refused, "the token is for another drive", nil)
	case !path.IsAbs(dir) || !k.Covers(dir):
		err = errs.E("session.open", errs.Refused, fmt.Sprintf("the token is for %s, not for %s", k.Path, c.Path), nil)
	case c.Mode < k.Mode:
		err = errs.E("session.open", errs.Refused, fmt.Sprintf("the token allows a mount of mode %v, not %v", k.Mode, c.Mode), nil)
	case retired:
		return k, h.checkCarried(&meta.Capability{Drive: c.Drive, Path: dir, Mode: c.Mode}, factsOf(&k))
	default:
		return k, nil
	}
	return k, err.(*errs.Error).WithHint("ask for a token that allows what you want to mount")
}

func factsOf(k *capability.Claims) meta.TokenFacts {
	return meta.TokenFacts{ID: k.ID, Issued: k.Issued, Expires: k.Expires, Labels: k.Labels}
}

// retoken gives an open session a fresh token.
func (h *host) retoken(id meta.SessionID, token string) error {
	if id == 0 {
		return errs.E("session.token", errs.Invalid, "the session is not open yet", nil)
	}
	v, err := h.group.View()
	if err != nil {
		return err
	}
	s, err := state.FindSession(v, id)
	v.Release()
	if err != nil {
		return err
	}
	c := meta.Capability{Drive: s.Drive, Path: s.Path, Mode: s.Mode, Token: []byte(token)}
	k, err := h.checkToken(&c)
	if err != nil {
		return err
	}
	facts := factsOf(&k)
	if facts.Untrusted() != s.Token.Untrusted() {
		return errs.E("session.token", errs.Refused, "only one of the two tokens has the label "+meta.LabelUntrusted, nil).
			WithHint("mount again with the new token")
	}
	_, err = h.submit(h.ctx, &state.Retoken{Session: id, Token: facts})
	return err
}

// requireClusterKey refuses the calls unless the caller has the cluster key.
func requireClusterKey(methods map[string]rpc.UnaryHandler) map[string]rpc.UnaryHandler {
	for name, h := range methods {
		methods[name] = func(ctx context.Context, req []byte) ([]byte, error) {
			if !rpc.HoldsKey(ctx) {
				return nil, errs.E("admin."+name, errs.Refused, "this needs the cluster's key", nil).
					WithHint("name the key file with --key, or the data directory of the local cluster with --data")
			}
			return h(ctx, req)
		}
	}
	return methods
}

func asError(err error) *errs.Error {
	var e *errs.Error
	if errors.As(err, &e) {
		return e
	}
	return errs.E("session", errs.Other, "", err)
}

// maxLabels bounds the bytes of labels that a call may put into the log.
const maxLabels = 64 << 10

// revoke refuses tokens from now on, then ends the sessions that have them: in
// this order none can open in between. It covers the drive's snapshots too.
func (s *Server) revoke(ctx context.Context, q *meta.RevokeCall) (*meta.RevokeReply, error) {
	size := 0
	for name, value := range q.Tokens.Labels {
		size += len(name) + len(value)
	}
	if size > maxLabels {
		return nil, errs.E("token.revoke", errs.TooBig, fmt.Sprintf("%d bytes of labels, the limit is %d", size, maxLabels), nil)
	}
	until, err := s.prepareRevocation(ctx, q)
	if err != nil {
		return nil, err
	}
	if _, err := s.inGroup(ctx, q.Group, &state.Revoke{Drive: q.Drive, Tokens: q.Tokens, Until: until}); err != nil {
		return nil, err
	}
	var list []meta.SessionID
	err = s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		list, err = state.Bearers(v, q.Drive, &q.Tokens)
		return err
	})
	for _, id := range list {
		if err == nil {
			_, err = s.inGroup(ctx, q.Group, &state.CloseSession{Session: id})
		}
	}
	if err != nil {
		return nil, err
	}
	if h := s.replicas.get(q.Group); h != nil {
		_ = h.awaitRecovery(q.Drive) // if it takes longer, the next session waits for it
	}
	reply := &meta.RevokeReply{Sessions: len(list)}
	readers, err := s.snapshotReaders(ctx, q.Group, q.Drive)
	for _, id := range readers {
		more, err := s.revoke(ctx, &meta.RevokeCall{Group: q.Group, Drive: id, Tokens: q.Tokens, Until: q.Until, Serial: q.Serial, Workload: q.Workload})
		if err == nil {
			reply.Sessions += more.Sessions
		} else if !errs.Is(err, errs.NotExist) {
			return nil, err
		}
	}
	return reply, err
}

// endOutlived ends the sessions whose token has expired.
func (m *maintainer) endOutlived(ctx context.Context) error {
	var list []meta.SessionID
	now := m.s.cfg.Clock.Now().Unix()
	err := m.Read(func(v kv.View) (err error) {
		list, err = state.Outlived(v, now)
		return err
	})
	for _, id := range list {
		m.s.cfg.Log.Info("ending a session whose token has expired", "group", m.h.id, "session", uint64(id))
		_, closed := m.h.submit(ctx, &state.CloseSession{Session: id})
		err = errors.Join(err, closed)
	}
	return err
}
