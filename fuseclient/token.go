package fuseclient

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// credentials are a client's token and its claims.
type credentials struct {
	token  string
	claims capability.Claims
	server ed25519.PublicKey // the cluster that signed it
}

// parseCredentials parses the token of a configuration, and defaults cfg.Path
// to the token's. With a key and no token, ensureToken signs one later.
func parseCredentials(cfg *Config) (*credentials, error) {
	switch {
	case cfg.Token != "":
		k, server, err := capability.Parse(cfg.Token)
		if err != nil {
			return nil, err
		}
		if cfg.Path == "" {
			cfg.Path = k.Path
		}
		return &credentials{cfg.Token, k, server}, nil
	case cfg.Key == nil:
		return nil, errs.E("mount.open", errs.Refused, "neither a token nor the cluster's key", nil).
			WithHint("mount with --token-file, or with --key")
	}
	if cfg.Path == "" {
		cfg.Path = "/"
	}
	return &credentials{server: cfg.Key.Public()}, nil
}

// ensureToken signs a token for a client that has the cluster's key. It is
// valid as long as the mount.
func (a *credentials) ensureToken(ctx context.Context, cfg *Config, mc *metaclient.Client) (err error) {
	if a.token != "" {
		return nil
	}
	var d meta.DriveInfo
	if err := mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: cfg.Drive}, &d); err != nil {
		return err
	}
	a.claims = capability.Claims{Drive: d.ID, Group: d.Group, Path: cfg.Path, Mode: cfg.Mode, Labels: map[string]string{meta.LabelAuthor: metaclient.Author(ctx)}}
	a.token, err = capability.Sign(cfg.Key, a.claims)
	return err
}

// signAgain is the Config.NewToken of a client that has signed its own token.
func (a *credentials) signAgain(key *trust.Key) func(context.Context) (string, error) {
	return func(context.Context) (string, error) { return capability.Sign(key, a.claims) }
}

// renewIfOutdated replaces a token that server would refuse for a new session, which would end the client.
// A good token stays, because its file may by now have the token of another mount, with other labels.
func (c *Client) renewIfOutdated(ctx context.Context, server string, newToken func(context.Context) (string, error)) error {
	if c.root.Load() == nil || c.CurrentSession() != 0 { // the first session reports a bad token, and an open session needs none
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, versionProbe)
	defer cancel()
	var hello meta.HelloReply
	if err := c.run.client.At(ctx, server, meta.CallHello, &meta.Empty{}, &hello); err != nil {
		return errs.E("mount.token", errs.Unavailable, "", err)
	}
	isGood := func(token string) bool {
		return slices.ContainsFunc(hello.Issuers, func(issuer []byte) bool {
			_, err := capability.Verify(issuer, token, c.run.clock.Now())
			return err == nil
		})
	}
	c.run.mu.Lock()
	old := c.auth.token
	c.run.mu.Unlock()
	if len(hello.Issuers) == 0 || isGood(old) { // the first releases list no issuers
		return nil
	}
	token, err := newToken(ctx)
	if err == nil && isGood(token) {
		err = c.SetToken(token)
	}
	if errs.Is(err, errs.Unavailable) {
		return err
	} else if err != nil {
		c.run.log.Warn("cannot replace the outdated token", "err", err)
	}
	return nil
}

// checkActor refuses a name that the history would not have.
func checkActor(ctx context.Context, mc *metaclient.Client, name string) error {
	if err := meta.CheckActor(name); err != nil {
		return err
	}
	m, err := mc.Map(ctx)
	if err == nil && m.ClusterVersion < meta.GateActors {
		return errs.E("", errs.Version, "naming an actor needs cluster version 5", nil).WithHint("upgrade and start all metadata servers")
	}
	return err
}

// Over reports whether the servers refuse the session because its token has
// expired or was revoked. Nothing can be published then, and no call waits.
func (c *Client) Over() bool {
	state, _ := c.State()
	return state == core.StateEnded
}

// SetToken replaces the session's token, and sends it to the servers at once.
// It must be called before the old token expires, or the servers end the
// session. It fails with errs.Refused if the token does not cover the mount.
func (c *Client) SetToken(token string) error { return c.setToken(token, false) }

// SwitchDrive is SetToken for a quiesced client, and accepts a token for a fork that was
// made since Quiesce. A fork has the same inode numbers, so open files continue there.
func (c *Client) SwitchDrive(token string) error { return c.setToken(token, true) }

func (c *Client) setToken(token string, mayBeFork bool) error {
	k, server, err := capability.Parse(token)
	if err != nil {
		return err
	}
	if err := c.checkIssuer(server); err != nil {
		return err
	}
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	old := c.auth
	fork := mayBeFork && c.run.core.Session().Session == 0
	if k.Drive != old.claims.Drive && !fork || !k.Covers(c.path) || c.mode < k.Mode {
		return errs.E("mount.token", errs.Refused, fmt.Sprintf("the token does not cover the mounted path %s", c.path), nil).
			WithHint("ask for one with the drive, path and mode of the mount")
	}
	c.auth = &credentials{token, k, server}
	if fork {
		c.run.group.Store(k.Group) // the family may have moved
		c.run.drive.Store(uint64(k.Drive))
		c.run.stepLocked(core.SetDrive{Drive: k.Drive})
	}
	c.run.stepLocked(core.SetToken{Token: []byte(token)})
	return c.save()
}

// checkIssuer protects a session from the token of another cluster, which would end the session. An unknown
// identity may also be the cluster's rotated key, so checkIssuer asks a server.
//
// A client without a session asks nobody, because the servers check the token when the next session opens.
// For example, a virtual machine gets new tokens while it wakes, when its connections are still dead.
func (c *Client) checkIssuer(identity ed25519.PublicKey) error {
	c.run.mu.Lock()
	known, hasSession := c.auth.server, c.run.core.Session().Session != 0
	c.run.mu.Unlock()
	if identity.Equal(known) || !hasSession {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.run.ctx, versionProbe)
	defer cancel()
	var hello meta.HelloReply
	if err := c.run.client.Any(ctx, meta.CallHello, &meta.Empty{}, &hello); err != nil {
		return errs.E("mount.token", errs.Unavailable, "cannot check the key that signed the token", err)
	}
	if !slices.ContainsFunc(hello.Issuers, func(issuer []byte) bool { return bytes.Equal(issuer, identity) }) {
		return errs.E("mount.token", errs.Refused, "the token is not signed with this cluster's key", nil).
			WithHint("ask the cluster of the mount for a new token")
	}
	return nil
}
