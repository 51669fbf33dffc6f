//go:build linux

package kernel

import (
	"context"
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
	mu          sync.Mutex // guards the fields; held during a scan; taken before the locks of holdTable
	dev         string     // this file system's device; "" if callers use Hold instead
	unsupported bool       // the kernel cannot list mounts
	table       procfs.Everywhere
	known       map[mountKey]uint32 // the last scan that saw each mount
	scans       atomic.Uint32       // how many have begun
	holds       map[mountKey]*Hold
}

// mountKey is a mount in a namespace.
type mountKey struct{ space, id uint64 }

// nestedLookupTimeout bounds the lookup of the path to a nested mount, which is
// normally cached.
const nestedLookupTimeout = 2 * time.Second

// nestedScanInterval is the time between scans. One takes about 30 us.
const nestedScanInterval = time.Second

// usersCanMount reports whether programs can mount inside this file system without a Hold. They can on a host and in a
// virtual machine. A sandbox with a user namespace is a container, whose seccomp filter forbids that.
func (m *Mount) usersCanMount() bool { return !m.idmap && !m.inside && m.conn.self.content == nil }

// watchNestedMounts starts the periodic scan.
func (c *conn) watchNestedMounts(dev string) {
	c.nested.mu.Lock()
	c.nested.dev = dev
	c.nested.mu.Unlock()
	c.scanNestedMounts()
	c.goNotify(func() {
		t := time.NewTicker(nestedScanInterval)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				c.scanNestedMounts()
			case <-c.ended:
				return
			}
		}
	})
}

// scanNestedMounts holds the paths to new nested mounts, and releases those of
// mounts that are gone. Callers that wait at the same time share one scan.
func (c *conn) scanNestedMounts() {
	n := &c.nested
	before := n.scans.Load()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.dev == "" || n.unsupported || n.scans.Load() != before {
		return
	}
	first := n.known == nil // mounts older than this one cannot be inside it
	if first {
		n.known, n.holds = map[mountKey]uint32{}, map[mountKey]*Hold{}
	}
	scan := n.scans.Add(1)
	var fresh []mountKey
	total := 0
	err := n.table.Each(func(space, id uint64) {
		k := mountKey{space, id}
		if _, ok := n.known[k]; !ok && !first {
			fresh = append(fresh, k)
		}
		n.known[k] = scan
		total++
	})
	if err != nil {
		if n.unsupported = errs.Is(err, errs.Unsupported); !n.unsupported {
			c.log.Warn("fuse: cannot detect nested mounts; they may be detached", "err", err)
		}
		return
	}
	for _, k := range fresh {
		if names, ok := n.pathTo(k); ok && !c.holds.hasLabelled(names) {
			c.holdFound(k, names)
		}
	}
	if total == len(n.known) {
		return
	}
	for k, seen := range n.known {
		if seen != scan {
			delete(n.known, k)
			if h := n.holds[k]; h != nil {
				delete(n.holds, k)
				c.goNotify(func() { <-h.Release() })
			}
		}
	}
}

func (c *conn) holdFound(k mountKey, names []string) {
	ctx, cancel := context.WithTimeout(context.Background(), nestedLookupTimeout)
	defer cancel()
	h, err := c.holdExisting(NewCall(ctx.Done(), 0), names)
	if errs.Is(err, errs.Interrupted) {
		delete(c.nested.known, k) // the next scan tries again
	}
	if err != nil {
		c.log.Warn("fuse: nested mounts may be detached", "at", "/"+strings.Join(names, "/"), "err", err)
		return
	}
	c.nested.holds[k] = h
}

// pathTo returns a mount's path from the root of this file system, if it is
// mounted directly inside it.
func (n *nestedMounts) pathTo(k mountKey) (names []string, inside bool) {
	m, err := n.table.Stat(k.space, k.id)
	if err != nil {
		return nil, false // unmounted meanwhile
	}
	in, err := n.table.Stat(k.space, m.Parent)
	if err != nil || in.Device != n.dev {
		return nil, false
	}
	below := strings.TrimPrefix(m.Dir, strings.TrimSuffix(in.Dir, "/"))
	return strings.FieldsFunc(in.Root+"/"+below, func(r rune) bool { return r == '/' }), true
}
