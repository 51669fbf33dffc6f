//go:build linux

package kernel

import (
	"context"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// nestedMounts detects mounts that other programs make inside this file system,
// in any mount namespace: a bind mount on the host, or a container's volume in
// a directory of the drive. There is no notification of them, so they are
// scanned for periodically, and before any invalidation that could detach one.
type nestedMounts struct {
	mu          sync.Mutex               // guards the fields; taken before the locks of holdTable
	dev         string                   // this file system's device; "" if callers use Hold instead
	unsupported bool                     // the kernel cannot list mounts
	updates     atomic.Uint32            // how many have begun with a new scan; callers that wait at the same time share one
	holds       map[procfs.MountID]*Hold // nil for a mount that needs no Hold, or cannot have one
}

// hostMounts is shared by all connections, so that a host with many nested sandboxes scans its namespaces once.
var hostMounts procfs.NestedMounts

// nestedLookupTimeout bounds the lookup of the path to a nested mount, which is
// normally cached.
const nestedLookupTimeout = 2 * time.Second

// nestedScanInterval is the time between scans.
const nestedScanInterval = time.Second

// usersCanMount reports whether programs can mount inside this file system without a Hold. They can on a host and in a
// virtual machine. A sandbox with a user namespace is a container, whose seccomp filter forbids that unless it is nested.
func (m *Mount) usersCanMount() bool {
	return m.nesting || !m.idmap && !m.inside && m.conn.self.content == nil
}

// watchNestedMounts starts the periodic scan.
func (c *conn) watchNestedMounts(dev string) {
	c.nested.mu.Lock()
	c.nested.dev, c.nested.holds = dev, map[procfs.MountID]*Hold{}
	c.nested.mu.Unlock()
	c.scanNestedMounts()
	c.goNotify(func() {
		t := time.NewTicker(nestedScanInterval)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				c.updateNestedMounts(nestedScanInterval / 2)
			case <-c.ended:
				return
			}
		}
	})
}

// scanNestedMounts holds the paths to new nested mounts, and releases those of mounts that are gone.
func (c *conn) scanNestedMounts() { c.updateNestedMounts(0) }

// updateNestedMounts is scanNestedMounts, but accepts another connection's scan that is up to maxAge old.
func (c *conn) updateNestedMounts(maxAge time.Duration) {
	n := &c.nested
	before := n.updates.Load()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.dev == "" || n.unsupported || n.updates.Load() != before {
		return
	}
	if maxAge == 0 {
		n.updates.Add(1)
	}
	mounts, err := hostMounts.In(n.dev, maxAge)
	if err != nil {
		if n.unsupported = errs.Is(err, errs.Unsupported); !n.unsupported {
			c.log.Warn("fuse: cannot detect nested mounts; they may be detached", "err", err)
		}
		return
	}
	gone := maps.Clone(n.holds)
	for _, m := range mounts {
		if _, known := gone[m]; !known {
			c.holdFound(m)
		}
		delete(gone, m)
	}
	for m, h := range gone {
		delete(n.holds, m)
		if h != nil {
			c.goNotify(func() { <-h.Release() })
		}
	}
}

func (c *conn) holdFound(m procfs.MountID) {
	n := &c.nested
	n.holds[m] = nil
	names, inside := hostMounts.Path(n.dev, m)
	if !inside || c.holds.hasLabelled(names) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), nestedLookupTimeout)
	defer cancel()
	h, err := c.holdExisting(NewCall(ctx.Done(), 0), names)
	if errs.Is(err, errs.Interrupted) {
		delete(n.holds, m) // the next scan tries again
	}
	if err != nil {
		c.log.Warn("fuse: nested mounts may be detached", "at", "/"+strings.Join(names, "/"), "err", err)
		return
	}
	n.holds[m] = h
}
