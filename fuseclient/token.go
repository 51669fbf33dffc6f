package fuseclient

import (
	"context"
	"crypto/ed25519"
	"fmt"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// admit is what lets a client in: a token and what it says.
type admit struct {
	token  string
	claims capability.Claims
	server ed25519.PublicKey // the cluster that signed it
}

// admission reads the token of a configuration, and takes over what it says of
// the mount. With a key and no token, ask makes one.
func admission(cfg *Config) (*admit, error) {
	switch {
	case cfg.Token != "":
		k, server, err := capability.Parse(cfg.Token)
		if err != nil {
			return nil, err
		}
		if cfg.Path == "" {
			cfg.Path = k.Path
		}
		return &admit{cfg.Token, k, server}, nil
	case cfg.Key == nil:
		return nil, errs.E("mount.open", errs.Refused, "neither a token nor the cluster's key", nil).
			WithHint("mount with --token-file, or with --key")
	}
	if cfg.Path == "" {
		cfg.Path = "/"
	}
	return &admit{server: cfg.Key.Public()}, nil
}

// ask makes a token for a client that holds the cluster's key. It lasts as long
// as the mount.
func (a *admit) ask(ctx context.Context, cfg *Config, mc *metaclient.Client) (err error) {
	if a.token != "" {
		return nil
	}
	var d meta.DriveInfo
	if err := mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: cfg.Drive}, &d); err != nil {
		return err
	}
	a.claims = capability.Claims{Drive: d.ID, Group: d.Group, Path: cfg.Path, Mode: cfg.Mode}
	a.token, err = capability.Sign(cfg.Key, a.claims)
	return err
}

// Over reports whether the servers let the session in no more: its token has
// expired or was revoked. Nothing can be published then, and nothing waits for it.
func (c *Client) Over() bool {
	state, _ := c.State()
	return state == core.StateEnded
}

// SetToken gives the session a fresh token before the old one expires: else the
// servers end the session then. It must allow what is mounted: errs.Refused.
// The servers hear of it with the next renewal, at once.
func (c *Client) SetToken(token string) error {
	k, server, err := capability.Parse(token)
	if err != nil {
		return err
	}
	c.run.mu.Lock()
	defer c.run.mu.Unlock()
	old := c.admit
	if !server.Equal(old.server) || k.Drive != old.claims.Drive || !k.Covers(c.path) || c.mode < k.Mode {
		return errs.E("mount.token", errs.Refused, fmt.Sprintf("the token does not cover the mounted path %s", c.path), nil).
			WithHint("ask for one with the drive, path and mode of the mount")
	}
	c.admit = &admit{token, k, server}
	c.run.stepLocked(core.SetToken{Token: []byte(token)})
	return c.save()
}
