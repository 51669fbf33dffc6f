package server

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"path"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// guard checks the tokens and frames of a group's clients, and makes their grants and proofs.
type guard struct {
	id        uint32 // of the group
	group     stateMachine
	key       *trust.Key
	clusterID [16]byte
	ctx       context.Context // of the core
	clock     clock.Clock
	log       *slog.Logger

	checkListed func(meta.DriveID) error // see the function of that name; may be nil
}

// grantTTL is how long a session's block grant is valid. It is renewed with the session
// every few seconds; the rest is a margin for clock skew. A chunk.Roster ends it sooner.
const grantTTL = 60 * time.Second

const rosterSkew = 2 * time.Second

// sign makes a session's grant valid. now is Unix nanoseconds.
func (g *guard) sign(grant *chunk.Grant, now int64, trusted bool) {
	grant.Cluster, grant.Owner.Group = g.clusterID, g.id
	handover, _ := readBy(g.group.view, state.ReadHandover, now) // without it, reads wait for the next roster
	// A roster from before a session has moved here lacks it, and voids the grants up to its own time.
	grant.Expires = max(now, handover.Resumed+int64(rosterSkew))/1e9 + int64(grantTTL/time.Second)
	if grant.Root != 0 && g.group.blocksConfined() {
		grant.Rights |= chunk.SlicesOnly
	}
	if !trusted {
		grant.Rights |= chunk.Metered
		if version, err := read(g.group.view, state.ClusterVersion); err == nil && version >= meta.GateCheckedBlocks {
			grant.Rights = grant.Rights&^chunk.ContentIDsOnly | chunk.Provisional // every leader compares the copies
		}
	}
	grant.Sign(g.key)
}

// admit checks the tokens in a client's frames. The core sees what they say, and
// never a token. An error ends the stream.
func (g *guard) admit(st *clientStream, frames []meta.Frame) error {
	for _, f := range frames {
		switch f := f.(type) {
		case *meta.Open:
			c := &f.Capability
			k, err := g.checkToken(c)
			if err != nil {
				return err
			}
			if err := meta.CheckActor(st.actor); err != nil {
				return err
			}
			c.Token, c.Facts = nil, withActor(factsOf(&k), st.actor)
			if err := g.checkOpen(&c.Facts); err != nil {
				return err
			}
			if g.checkListed != nil {
				if err := g.checkListed(c.Drive); err != nil {
					return err
				}
			}
			g.bind(&f.Nonce)
		case *meta.Resume:
			g.bind(&f.Nonce)
		case *meta.OpFrame:
			if source := meta.SourceSessionOf(f.Op); source != nil {
				g.bind(&source.Nonce)
			}
		case *meta.Renew:
			if len(f.Token) == 0 {
				continue
			}
			token, session := string(f.Token), meta.SessionID(st.session.Load())
			f.Token = nil
			// The client sends a token until a renewal is answered, so the token must be
			// committed first. Otherwise a change of leader could lose it.
			if err := g.retoken(session, token); err != nil {
				g.log.Warn("session keeps its old token", "group", g.id, "session", uint64(session), "err", err)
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
func (g *guard) checkToken(c *meta.Capability) (capability.Claims, error) {
	if len(c.Token) == 0 {
		return capability.Claims{}, errs.E("session.open", errs.Refused, "a session needs a token", nil).
			WithHint("mount with --token-file, or where the cluster's key is")
	}
	k, retired, err := g.verify(string(c.Token), g.clock.Now())
	if err != nil {
		return k, err
	}
	here, err := g.knowsDriveOf(&k)
	if err != nil {
		return k, err
	}
	switch dir := path.Clean(c.Path); {
	case k.Drive != c.Drive || !here:
		err = errs.E("session.open", errs.Refused, "the token is for another drive", nil)
	case !path.IsAbs(dir) || !k.Covers(dir):
		err = errs.E("session.open", errs.Refused, fmt.Sprintf("the token is for %s, not for %s", k.Path, c.Path), nil)
	case c.Mode < k.Mode:
		err = errs.E("session.open", errs.Refused, fmt.Sprintf("the token allows a mount of mode %v, not %v", k.Mode, c.Mode), nil)
	case retired:
		return k, g.checkCarried(&meta.Capability{Drive: c.Drive, Path: dir, Mode: c.Mode}, factsOf(&k))
	default:
		return k, nil
	}
	return k, err.(*errs.Error).WithHint("ask for a token that allows what you want to mount")
}

// checkCaller verifies the token of a call that has no session, and that it is not revoked.
// The caller of checkCaller must keep the answer within the token's path.
func (g *guard) checkCaller(v kv.View, drive meta.DriveID, token string, mode meta.MountMode) (capability.Claims, error) {
	k, _, err := capability.Parse(token)
	if err == nil {
		k, err = g.checkToken(&meta.Capability{Drive: drive, Path: k.Path, Mode: mode, Token: []byte(token)})
	}
	if err != nil {
		return k, err
	}
	return k, state.CheckRevoked(v, drive, new(factsOf(&k)))
}

// knowsDriveOf reports whether a token is for this group, or for a drive that has moved to it or through it.
func (g *guard) knowsDriveOf(k *capability.Claims) (bool, error) {
	if k.Group == g.id {
		return true, nil
	}
	r, err := readBy(g.group.view, state.ResidenceOf, k.Drive)
	if err == nil && r.Drive == 0 && !g.group.isLeading() { // this replica may be behind
		err = errs.E("session.open", errs.Unavailable, "this server does not lead the group", nil)
	}
	return r.Drive != 0, err
}

func factsOf(k *capability.Claims) meta.TokenFacts {
	return meta.TokenFacts{ID: k.ID, Issued: k.Issued, Expires: k.Expires, Labels: k.Labels}
}

func withActor(facts meta.TokenFacts, actor string) meta.TokenFacts {
	if actor != "" {
		labels := map[string]string{}
		maps.Copy(labels, facts.Labels)
		labels[meta.LabelActor], facts.Labels = actor, labels
	}
	return facts
}

// retoken gives an open session a fresh token.
func (g *guard) retoken(id meta.SessionID, token string) error {
	if id == 0 {
		return errs.E("session.token", errs.Invalid, "the session is not open yet", nil)
	}
	s, err := readBy(g.group.view, state.FindSession, id)
	if err != nil {
		return err
	}
	c := meta.Capability{Drive: s.Drive, Path: s.Path, Mode: s.Mode, Token: []byte(token)}
	k, err := g.checkToken(&c)
	if err != nil {
		return err
	}
	facts := withActor(factsOf(&k), s.Token.Labels[meta.LabelActor])
	if facts.Untrusted() != s.Token.Untrusted() {
		return errs.E("session.token", errs.Refused, "only one of the two tokens has the label "+meta.LabelUntrusted, nil).
			WithHint("mount again with the new token")
	}
	_, err = g.group.submit(g.ctx, &state.Retoken{Session: id, Token: facts})
	return err
}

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
func (g *guard) checkCarried(c *meta.Capability, token meta.TokenFacts) error {
	ctx, cancel := context.WithTimeout(g.ctx, statusTimeout)
	defer cancel()
	carried, err := maintenance.Recheck(ctx, g.group.confirmTerm, 0, func() (bool, error) {
		return read(g.group.view, func(v kv.View) (bool, error) { return state.IsCarried(v, c, &token) })
	})
	if err != nil {
		return errs.E("session.open", errs.Unavailable, "", err)
	} else if carried {
		return nil
	}
	if err := g.group.view(func(v kv.View) error { return state.CheckResident(v, c.Drive) }); err != nil { // the record goes with its drive
		return err
	}
	return errs.E("session.open", errs.Refused, "the token was signed with a key that has been rotated", nil).
		WithHint("ask the token's issuer for a new one")
}

// checkOpen refuses an untrusted token for now if older servers would ignore its label.
func (g *guard) checkOpen(facts *meta.TokenFacts) error {
	// Servers that are too old for slices would also ignore the mark.
	if facts.Untrusted() && g.group.isLeading() && !g.group.blocksConfined() {
		return errs.E("session.open", errs.Unavailable, "an untrusted token needs cluster version 3 on all servers", nil).
			WithHint("finish the upgrade, and start or remove the chunk servers that are down")
	}
	return nil
}
