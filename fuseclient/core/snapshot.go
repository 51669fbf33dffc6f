package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A snapshot never changes, so the kernel's caches of it need no lease, only a living
// session. Leases still cover the client's own cache, on which prefetching builds.

// snapshotTimeout is ten years.
const snapshotTimeout = Time(10 * 365 * 24 * 3600e9)

func (c *Client) isSnapshot() bool { return c.cfg.Open.Capability.Drive.IsSnapshot() }

// cachesForever reports whether the kernel may keep an answer until snapshotItems are invalidated.
func (c *Client) cachesForever() bool { return c.isSnapshot() && c.ses.leasesValid() }

// snapshotTimeouts returns the cache timeouts of an answer and of the entries that it lists.
func (c *Client) snapshotTimeouts(result any) (cache Cache, listed []Cache) {
	cache = Cache{Entry: snapshotTimeout, Attr: snapshotTimeout}
	switch r := result.(type) {
	case *meta.AttrResult:
		if r.Attr.Ino == c.ses.root { // so that paths into the mount fail if its daemon is gone
			cache.Attr = c.leases.cacheTimeout()
		}
	case *meta.DirResult:
		if r.Plus {
			listed = slices.Repeat([]Cache{cache}, len(r.Entries))
		}
	}
	return cache, listed
}

// snapshotItems returns the invalidations that end access to a snapshot. Entries stay:
// using one needs the directory's attributes, and an epoch would break overlayfs.
// All attributes go first, because pages may have to wait for a read.
func (c *Client) snapshotItems() []Inval {
	attrs, pages := []Inval{{Ino: c.ses.root, Attr: true}}, []Inval{{Ino: c.ses.root}}
	c.pins.table.Scan(func(ino meta.Ino, p pin) bool {
		if p.kernel > 0 {
			attrs, pages = append(attrs, Inval{Ino: ino, Attr: true}), append(pages, Inval{Ino: ino})
		}
		return true
	})
	return append(attrs, pages...)
}

// keepsIdleLease reports whether the kernel has an inode of a snapshot. It will not look the
// inode up again, so later reads could not be prefetched if the client forgot it.
func (c *Client) keepsIdleLease(ino meta.Ino) bool {
	if !c.isSnapshot() {
		return false
	}
	p, _ := c.pins.table.Get(ino)
	return p.kernel > 0 || ino == c.ses.root
}
