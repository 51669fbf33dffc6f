//go:build linux

package kernel

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// lookupHandle answers a LOOKUP of "." or "..", which the kernel sends for a file handle whose
// inode it has forgotten, and to connect such a directory to the tree. The node id is whatever
// the handle says, so an inode outside the subtree looks like one that is gone.
func (f *fileSystem) lookupHandle(h *fuse.InHeader, parent bool, out *fuse.EntryOut) fuse.Status {
	if f.lower && !parent {
		if err := f.conn.connect(h); err != nil {
			return status(err)
		}
	}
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

// connect looks up the path of a request's inode, so that the kernel has an entry for the inode. overlayfs finds the original
// of a changed file by its handle. Without such an entry it would get one that has no parent, which FUSE
// cannot revalidate, and the file would return ESTALE from its second use on.
func (c *conn) connect(h *fuse.InHeader) error {
	call := c.call(h.Unique)
	call.Blocks()
	a := c.backend.Do(NewCall(c.ended, 0), &meta.PathOf{Top: c.root(), Dir: meta.Ino(h.NodeId)})
	path, ok := a.Result.(*meta.NamesResult)
	if !ok {
		return a.Err
	}
	return isolated.Run(func() error {
		fd, err := c.self.findDir("/", c.self.dir, 0)
		for i := 0; i < len(path.Names) && err == nil; i++ {
			dir := fd
			fd, err = unix.Openat(dir, path.Names[i], unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
			isolated.Close(dir)
		}
		if err != nil { // not ESTALE, for which overlayfs deletes changed files from its index
			return errs.E("kernel.connect", errs.IO, "", err)
		}
		isolated.Close(fd)
		return nil
	})
}
