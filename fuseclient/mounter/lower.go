package mounter

import (
	"context"
	"crypto/rand"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// MountLower mounts a snapshot as a lower layer for overlays. m.At is a directory of the host, and m.Sandbox is any
// name for the mount. To end the mount, the caller unmounts that directory and the overlays, and calls Release with pid 0.
func (c *Client) MountLower(ctx context.Context, m Mount, token string) error {
	if err := c.Start(ctx); err != nil {
		return err
	}
	m.Lower, m.Mode, m.NoInotify = true, meta.ReadOnly, true
	err := c.call(ctx, "lower", Request{Mount: m, Token: token}, nil)
	if errs.Is(err, errs.Unsupported) {
		return errs.E("", errs.Unsupported, "this host's mount daemon is too old for overlays", err).WithHint("run `agentdrive reload`")
	}
	return err
}

// mountLower serves a mount without a workspace, so that the mount does not pass files through to shared pages.
// Its own pages are shared already, and Linux allows only two file systems in a stack.
func (d *server) mountLower(ctx context.Context, r Request) (err error) {
	if r.Token == "" {
		return errs.E("drive.mount", errs.Access, "a mount for sandboxes needs a token", nil)
	}
	b, unlock, err := d.lockSandbox(ctx, r.Sandbox)
	if err != nil {
		return err
	}
	defer unlock()
	m := &mount{Mount: r.Mount, name: r.Sandbox, closed: make(chan struct{}), scope: d.cfg.Holder.Scope(mountScope + rand.Text())}
	if m.client, err = fuseclient.Open(ctx, d.clientConfig(m, r.Token)); err != nil {
		m.scope.Drop("")
		return err
	}
	if m.tree, err = kernel.NewDetached(m.client, d.kernelConfig(m), kernel.Users{Namespace: -1}); err != nil {
		m.scope.Drop("")
		return errors.Join(err, closeUnused(m.client))
	}
	if err := d.add(b, m); err != nil {
		return errors.Join(err, m.discard())
	}
	go d.closeWhenUnmounted(b, m)
	err = unix.MoveMount(m.tree.Tree(), "", unix.AT_FDCWD, r.At, unix.MOVE_MOUNT_F_EMPTY_PATH)
	return errors.Join(os.NewSyscallError("move_mount", err), m.tree.Drop()) // without a mount point, that ends the connection
}
