//go:build linux

package kernel

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// RootBackend is a Backend whose root can become another directory, as when a rollback
// restores a subtree. It overrides Config.Root.
type RootBackend interface {
	// RootIno does not block.
	RootIno() meta.Ino
}

// root returns the inode that the mount point shows.
func (c *conn) root() meta.Ino {
	if b, ok := c.backend.(RootBackend); ok {
		return b.RootIno()
	}
	return c.fixedRoot
}

// staleIfRootChanged makes the kernel repeat a call that was refused for naming the former root.
func (c *conn) staleIfRootChanged(before meta.Ino, err error) error {
	if c.root() != before && errs.Is(err, errs.Access) {
		return errs.E("kernel.do", errs.Stale, "the root is another directory now", err)
	}
	return err
}
