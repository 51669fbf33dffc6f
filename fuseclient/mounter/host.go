package mounter

import (
	"context"

	"agentdrive/internal/errs"
)

// MountOnHost is Ensure for a directory in the daemon's own mount namespace, which a container engine can then bind
// into its containers. m.Sandbox is any name for the mount. After UnmountOnHost, Release with pid 0 waits until the
// last of those containers has ended.
func (c *Client) MountOnHost(ctx context.Context, m Mount, token string) (existed bool, err error) {
	if err := c.Start(ctx); err != nil {
		return false, err
	}
	m.OnHost = true
	err = c.call(ctx, "mount-on-host", Request{Mount: m, Token: token}, &existed)
	if errs.Is(err, errs.Unsupported) {
		return false, errs.E("", errs.Unsupported, "this host's mount daemon is too old for Docker volumes", err).WithHint("run `agentdrive reload`")
	}
	return existed, err
}

// UnmountOnHost is Unmount for a mount of MountOnHost.
func (c *Client) UnmountOnHost(ctx context.Context, name, at string) error {
	if err := c.Start(ctx); err != nil {
		return err // a daemon is also needed to remove a dead daemon's mounts
	}
	return c.call(ctx, "unmount", mountRef{Sandbox: name, At: at, OnHost: true}, nil)
}

// Flush publishes the buffered writes of a mount, if it is served. It fails with errs.Timeout if the servers are unreachable.
func (c *Client) Flush(ctx context.Context, sandbox, at string) error {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return err
	}
	return c.call(ctx, "flush", mountRef{Sandbox: sandbox, At: at}, nil)
}

func (d *server) flushAt(ctx context.Context, p mountRef) error {
	b, unlock, err := d.lockSandbox(ctx, p.Sandbox)
	if err != nil {
		return err
	}
	defer unlock()
	if m := d.mountAt(b, p.At); m != nil {
		return m.flush(ctx)
	}
	return nil
}
