package mounter

import (
	"context"
	"crypto/ed25519"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
)

// Guest configures a daemon inside a virtual machine, which has no key and shares
// the user namespace of its sandbox.
type Guest struct {
	Cluster ed25519.PublicKey
	Buffer  int // bytes of cached blocks, and of each mount's buffered writes
}

// Quiesce is fuseclient.Client.Quiesce for all mounts. Call Resume even if it fails.
func (c *Client) Quiesce(ctx context.Context, force bool) error {
	return c.callIfRunning(ctx, "quiesce", force)
}

// Disown is for a copy of a quiesced machine. Each mount continues only if Mount gives it a
// new token before Resume. That may be for a fork of its drive, and files stay open.
func (c *Client) Disown(ctx context.Context) error { return c.callIfRunning(ctx, "disown", false) }

// Resume ends Quiesce. It does not wait for the servers.
func (c *Client) Resume(ctx context.Context) error { return c.callIfRunning(ctx, "resume", false) }

// ReplaceTokens gives each mount the token for its drive, path and mode, also those that are
// detached but still in use. After Quiesce, no session uses the previous tokens again.
func (c *Client) ReplaceTokens(ctx context.Context, tokens []string) error {
	return c.callIfRunning(ctx, "tokens", tokens)
}

func (c *Client) callIfRunning(ctx context.Context, op string, args any) error {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return err
	}
	return c.call(ctx, op, args, nil)
}

func (d *server) allMounts() (all []*mount) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, b := range d.sandboxes {
		all = slices.AppendSeq(append(all, b.leaving...), maps.Values(b.mounts))
	}
	return all
}

// applyToAll serves Quiesce, Disown and Resume.
func (d *server) applyToAll(ctx context.Context, op string, force bool) error {
	return forEachMount(d.allMounts(), func(m *mount) error {
		switch {
		case m.client.Over():
		case op == "quiesce":
			return m.client.Quiesce(ctx, force)
		case op == "disown":
			m.disowned.Store(true)
		case m.disowned.Load():
			return m.tree.Abort()
		default:
			_ = m.client.Resume(canceledContext()) // it keeps trying
		}
		return nil
	})
}

func (d *server) replaceTokens(tokens []string) error {
	return forEachMount(d.allMounts(), func(m *mount) error {
		if m.client.Over() || m.disowned.Load() {
			return nil
		}
		for _, token := range tokens {
			claims, _, err := capability.Parse(token)
			if err == nil && claims.Path == m.Path && claims.Mode == m.Mode && m.client.SetToken(token) == nil {
				return nil
			}
		}
		return errs.E("mounter", errs.Refused, "no new token for the drive at "+m.At, nil)
	})
}

// claim continues a disowned mount.
func (d *server) claim(ctx context.Context, m *mount, r Request) error {
	same := m.Mount
	same.Drive = r.Drive
	if same != r.Mount {
		return errs.E("drive.mount", errs.Exist, r.At+" was mounted with another path, mode or owner when the memory was saved", nil)
	}
	if err := m.client.SwitchDrive(r.Token); err != nil {
		return err
	}
	d.mu.Lock()
	m.Drive = r.Drive
	d.mu.Unlock()
	m.disowned.Store(false)
	return m.client.Resume(ctx)
}
