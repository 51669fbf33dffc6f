//go:build linux

package kernel

import (
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Fallocate implements fuse.RawFileSystem. The kernel writes back the dirty pages of
// a range before it has the range zeroed, and drops its pages afterwards.
func (f *fileSystem) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	op := &meta.Fallocate{
		Cred: f.credOn(&in.InHeader, in.NodeId), Ino: f.ino(in.NodeId), Off: in.Offset, Len: in.Length,
		KeepSize: in.Mode&unix.FALLOC_FL_KEEP_SIZE != 0,
	}
	switch in.Mode &^ unix.FALLOC_FL_KEEP_SIZE {
	case 0:
	case unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE:
		op.Punch = true
	default:
		return fuse.Status(unix.EOPNOTSUPP)
	}
	_, _, err := do[*meta.AttrResult](f, &in.InHeader, op)
	call := f.conn.call(in.Unique)
	if op.Punch && err == nil { // the kernel only zeroes a part of these pages
		f.conn.dropTwinnedPages(call, op.Ino, pageSpan(op.Off, 1))
		f.conn.dropTwinnedPages(call, op.Ino, pageSpan(op.Off+op.Len-1, 1))
	}
	if call.raiseTo > 0 {
		f.conn.raiseBeforeReply(call, op.Ino)
	}
	return status(err)
}

// observeFallocate tracks a Fallocate. The kernel raises its size to the end of
// the range, as it does after a write.
func (c *conn) observeFallocate(call *Call, op *meta.Fallocate, a *core.Answer) {
	switch r, ok := a.Result.(*meta.AttrResult); {
	case ok && op.KeepSize:
		c.nodes.update(c.node(op.Ino), func(n *node) { n.view.ctime = max(n.view.ctime, r.Attr.Ctime) })
	case ok:
		c.observeExtension(call, op.Ino, op.Off+op.Len, &r.Attr)
	}
}

// observeExtension tracks a change after which the kernel raises its size to end.
func (c *conn) observeExtension(call *Call, ino meta.Ino, end uint64, a *meta.Attr) node {
	return c.nodes.update(c.node(ino), func(n *node) {
		v := &n.view
		v.ctime = max(v.ctime, a.Ctime)
		if v.cachedReader && max(v.minSize, v.writtenTo) < end {
			call.raiseTo, v.size = a.Size, max(v.size, a.Size)
		}
		v.noteExtend(call, end, a.Size)
	})
}

// Lseek implements fuse.RawFileSystem: SEEK_DATA and SEEK_HOLE.
func (f *fileSystem) Lseek(_ <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	if in.Whence != unix.SEEK_DATA && in.Whence != unix.SEEK_HOLE {
		return fuse.EINVAL
	}
	op := core.SeekFile{Ino: f.ino(in.NodeId), Off: in.Offset, Hole: in.Whence == unix.SEEK_HOLE}
	// The kernel does not write back dirty pages first, and a copy would skip what a
	// mapping has stored in a hole.
	if n := f.conn.nodes.get(in.NodeId); n.mappable && n.paged && !f.conn.writeBack(f.conn.call(in.Unique), op.Ino) {
		return fuse.EINTR
	}
	r, _, err := do[*core.SeekResult](f, &in.InHeader, op)
	if err != nil {
		return status(err)
	}
	if !r.Found {
		return fuse.Status(unix.ENXIO)
	}
	out.Offset = r.Off
	return fuse.OK
}

// writeBack has the kernel write a file's dirty pages, by invalidating all of them.
// It reports false if the request was canceled first.
func (c *conn) writeBack(call *Call, ino meta.Ino) bool {
	done := make(chan struct{})
	if !c.goNotify(func() {
		defer close(done)
		c.invalInode(ino, &allPages)
	}) {
		return false
	}
	select {
	case <-done:
		return true
	case <-call.cancel:
		return false
	}
}
