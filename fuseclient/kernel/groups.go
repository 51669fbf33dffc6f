//go:build linux

package kernel

import (
	"slices"
	"strconv"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/metaserver/meta"
)

// The rules keep a setgid bit only for a member of the inode's group, but a request carries
// only the caller's primary group. So where that matters, the credentials name the inode's group
// instead if it is one of the caller's supplementary groups.

// credOn returns the caller's credentials for a change of a node.
func (f *fileSystem) credOn(h *fuse.InHeader, node uint64) meta.Cred {
	cred := f.cred(h)
	if cred.UID == 0 {
		return cred
	}
	a := f.conn.nodes.get(node).view.access
	if a.mode&meta.ModeSetgid != 0 && a.gid != cred.GID {
		if _, shown := f.conn.ids.toMount(&meta.Attr{GID: a.gid}); caller(h.Pid).isInGroup(shown, h.Gid) {
			cred.GID = a.gid
		}
	}
	return cred
}

// creatorCred returns the caller's credentials for creating an inode in the request's directory.
// If that is setgid, it gives its group to the inode anyway.
func (f *fileSystem) creatorCred(h *fuse.InHeader, mode uint32) meta.Cred {
	if mode&meta.ModeSetgid == 0 {
		return f.cred(h)
	}
	return f.credOn(h, h.NodeId)
}

// isInGroup reports whether the thread has a supplementary group. primary is its primary group as
// the mount numbers them; /proc differs from that by the offset of a sandbox's user namespace.
// A thread cannot change its groups while it waits for its request.
func (t caller) isInGroup(gid, primary uint32) bool {
	status, _ := readProcFile(t.path("status")) // a thread that is out of sight has no other groups
	ids := func(field string) []string {
		_, rest, _ := strings.Cut(string(status), "\n"+field+":")
		line, _, _ := strings.Cut(rest, "\n")
		return strings.Fields(line)
	}
	gids := ids("Gid") // real, effective, saved and filesystem
	if len(gids) != 4 {
		return false
	}
	fsgid, err := strconv.ParseUint(gids[3], 10, 32)
	return err == nil && slices.Contains(ids("Groups"), strconv.FormatUint(uint64(uint32(fsgid)-primary+gid), 10))
}
