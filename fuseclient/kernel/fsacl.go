//go:build linux

package kernel

import (
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/metaserver/meta"
)

// With Config.ACL the kernel enforces ACLs, and leaves it to the servers to keep
// the mode in step and to apply default ACLs.

// hidesXattr reports whether name is an ACL on a mount that would not enforce it.
func (f *fileSystem) hidesXattr(name string) bool {
	return !f.acl && meta.IsACL(name) || f.lower && strings.HasPrefix(name, "trusted.overlay.")
}

// withUmask passes the umask to the servers with a Make. The kernel applies it
// itself only without Config.ACL.
func (f *fileSystem) withUmask(op *meta.Make, umask uint32) *meta.Make {
	if f.acl {
		op.Inherit(umask)
	}
	return op
}

// refreshACL clears the attribute timeout of a LOOKUP reply for an inode that
// the kernel has already. If the kernel has that inode under no name or another
// one, it refreshes the attributes but keeps the old ACLs. The GETATTR that
// follows drops them.
func (f *fileSystem) refreshACL(out *fuse.EntryOut) {
	if f.acl && f.conn.nodes.get(out.NodeId).lookups > 0 {
		out.SetAttrTimeout(0)
	}
}
