//go:build linux

package kernel

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// lookupHandle answers a LOOKUP of "." or "..", which the kernel sends for a file handle whose
// inode it has forgotten, and to connect such a directory to the tree. The node id is whatever
// the handle says, so an inode outside the subtree looks like one that is gone.
func (f *fileSystem) lookupHandle(h *fuse.InHeader, parent bool, out *fuse.EntryOut) fuse.Status {
	r, _, err := do[*meta.EntryResult](f, h, &meta.FindInode{Ino: f.ino(h.NodeId), Parent: parent})
	switch {
	case errs.Is(err, errs.Access), errs.Is(err, errs.Unsupported):
		return fuse.Status(syscall.ESTALE)
	case err != nil:
		return status(err)
	}
	f.fillEntry(out, &r.Attr, core.Cache{})
	if f.checkChild(r.Attr.Ino) != nil {
		f.backend.Forget(r.Attr.Ino, 1)
		if !parent { // the root's handles have rootNode, which the kernel never forgets
			return fuse.Status(syscall.ESTALE)
		}
		out.NodeId, out.Generation = rootNode, 0
	}
	return fuse.OK
}
