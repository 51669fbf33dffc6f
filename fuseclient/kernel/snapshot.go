//go:build linux

package kernel

import (
	"sync/atomic"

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
	noXattrs  bool // see Config
	budget    *openBudget
}

// openBudget is how many small files a snapshot opens before it answers ENOSYS, which also ends shared pages.
// An open costs about as much as reading bytesPerOpen, so the opens never cost more than sharing can save.
type openBudget struct {
	known atomic.Bool
	left  atomic.Int64
}

const (
	bytesPerOpen    = 64 << 10
	sourceFileBytes = 16 << 10 // this much of each file earns nothing, so a source tree has no budget
)

// needsHandle reports whether an OPEN is answered, for the sake of shared pages.
func (f snapshotFS) needsHandle(h *fuse.InHeader) bool {
	m := f.conn.sharer
	if m == nil {
		return false
	}
	if !f.budget.known.Load() && m.Available() {
		call := f.conn.call(h.Unique)
		call.Blocks()
		usage, ok := f.backend.Do(NewCall(call.cancel, 0), &meta.StatFS{}).Result.(*meta.StatFSResult)
		if !ok {
			return true
		}
		if usage.Bytes >= m.MinSize() {
			f.budget.left.Store((int64(usage.Bytes) - int64(usage.Files)*sourceFileBytes) / bytesPerOpen)
		}
		f.budget.known.Store(true)
	}
	return f.conn.nodes.get(h.NodeId).view.size >= m.MinSize() || f.budget.left.Add(-1) >= 0 || !m.CloseIfIdle()
}

// Open implements fuse.RawFileSystem.
func (f snapshotFS) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if !f.needsHandle(&in.InHeader) {
		return fuse.ENOSYS
	}
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return f.fileSystem.Open(cancel, in, out)
}

// GetXAttr implements fuse.RawFileSystem.
func (f snapshotFS) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dest []byte) (uint32, fuse.Status) {
	if f.noXattrs {
		return 0, fuse.ENOSYS
	}
	return f.fileSystem.GetXAttr(cancel, h, name, dest)
}

// ListXAttr implements fuse.RawFileSystem.
func (f snapshotFS) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dest []byte) (uint32, fuse.Status) {
	if f.noXattrs {
		return 0, fuse.OK // ENOSYS would make `cp -a` and `rsync -X` report that attributes are not supported
	}
	return f.fileSystem.ListXAttr(cancel, h, dest)
}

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
