//go:build linux

package kernel

import (
	"syscall"

	"agentdrive/metaserver/meta"
)

// Pruner is a Notifier that carries out core.Prune, without blocking.
type Pruner interface{ Prune([]meta.Ino) }

// Prune implements Pruner. Before Linux 6.18 it has no effect, and the inodes stay until the kernel needs their memory.
func (c *conn) Prune(inos []meta.Ino) {
	c.goNotify(func() {
		for _, ino := range inos {
			if node := c.node(ino); c.nodes.lookups(node) > 0 {
				c.notify(pruneMessage(node), syscall.EINVAL)
			}
		}
	})
}
