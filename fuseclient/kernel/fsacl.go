package kernel

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/metaserver/meta"
)

// With Config.ACL the kernel enforces ACLs, and leaves it to the servers to keep
// the mode in step and to apply default ACLs.

// hidesXattr reports whether name is an ACL on a mount that would not enforce it.
func (f *fileSystem) hidesXattr(name string) bool { return !f.acl && meta.IsACL(name) }

// inherit completes a Make whose mode comes from the kernel, which applies the
// umask itself only without Config.ACL.
func (f *fileSystem) inherit(op *meta.Make, umask uint32) *meta.Make {
	if f.acl {
		op.Inherit(umask)
	}
	return op
}

// refreshACL corrects the reply to a LOOKUP. If that finds an inode that the kernel has
// cached under no name or another one, it renews the attributes but keeps the old ACLs.
// A GETATTR drops them.
func (f *fileSystem) refreshACL(out *fuse.EntryOut) {
	if f.acl && f.conn.nodes.get(out.NodeId).lookups > 0 {
		out.SetAttrTimeout(0)
	}
}
