//go:build linux

package kernel

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/metaserver/meta"
)

// SnapshotBackend is a Backend that may serve a snapshot.
type SnapshotBackend interface {
	// IsSnapshot reports that no file ever changes. The answer is constant.
	IsSnapshot() bool
}

func isSnapshot(b Backend) bool {
	s, ok := b.(SnapshotBackend)
	return ok && s.IsSnapshot()
}

// forBackend returns c with the settings that a snapshot, or the mirror of a bucket, overrides.
func (c Config) forBackend(b Backend) Config {
	if session, ok := b.(interface{ Mode() meta.MountMode }); ok && session.Mode() == meta.ReadOnly {
		c.Mode = meta.ReadOnly
	}
	if isSnapshot(b) {
		// Without FLUSH and RELEASE, only the kernel knows when a lock ends.
		c.Mode, c.Locks, c.Events = meta.ReadOnly, false, false
	}
	return c
}

// snapshotFS serves a snapshot without handles. After one ENOSYS the kernel opens and
// closes files by itself, and keeps their pages and the listings of directories.
type snapshotFS struct {
	*fileSystem
	noOpenDir bool // the kernel can do so for directories (Linux 5.1)
}

// Open implements fuse.RawFileSystem.
func (snapshotFS) Open(<-chan struct{}, *fuse.OpenIn, *fuse.OpenOut) fuse.Status { return fuse.ENOSYS }

// Flush implements fuse.RawFileSystem.
func (snapshotFS) Flush(<-chan struct{}, *fuse.FlushIn) fuse.Status { return fuse.ENOSYS }

// OpenDir implements fuse.RawFileSystem.
func (f snapshotFS) OpenDir(<-chan struct{}, *fuse.OpenIn, *fuse.OpenOut) fuse.Status {
	if f.noOpenDir {
		return fuse.ENOSYS
	}
	return fuse.OK
}

// expireSnapshot invalidates all attributes of a snapshot, which never blocks. Otherwise
// the kernel would go on serving it from its caches after an abort.
func (c *conn) expireSnapshot() {
	done := make(chan struct{})
	if isSnapshot(c.backend) && c.goNotify(func() {
		defer close(done)
		for _, id := range append(c.nodes.ids(), rootNode) {
			c.notify(invalInodeMessage(id, nil))
		}
	}) {
		<-done
	}
}
