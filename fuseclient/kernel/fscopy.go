//go:build linux

package kernel

import (
	"math"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// minClone is the smallest copy that shares blocks. Sharing waits for the servers,
// whereas the kernel's copy is buffered like any write.
const minClone = 1 << 20

// CopyFileRange implements fuse.RawFileSystem. The kernel has cut the range to its size
// of the source, and written back the dirty pages of both ranges. After EOPNOTSUPP,
// which older servers also cause, it copies the bytes itself.
func (f *fileSystem) CopyFileRange(_ <-chan struct{}, in *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	// Afterwards the kernel discards the first and last page as a whole, with any new stores beside the range.
	sharesPages := (in.OffOut|in.Len)%uint64(pageSize) != 0 && f.conn.nodes.get(in.NodeIdOut).mapping != mappingUnknown
	if in.Len < minClone || sharesPages {
		return 0, fuse.Status(syscall.EOPNOTSUPP)
	}
	op := &meta.Clone{
		Cred: f.credOn(&in.InHeader, in.NodeIdOut), Ino: f.ino(in.NodeIdOut), Off: in.OffOut, Len: min(in.Len, math.MaxUint32),
		Source: f.ino(in.NodeId), SourceOff: in.OffIn,
		// The kernel clears only the set-id bits that it knows of, and does not say who has CAP_FSETID.
		KillPriv: in.Uid != 0,
	}
	call := f.conn.call(in.Unique)
	call.Blocks()
	// The kernel drops the target's pages only after the reply, when other mounts have seen the copy.
	if f.conn.nodes.get(in.NodeIdOut).paged && !f.conn.writeBack(call, op.Ino) {
		return 0, fuse.EINTR
	}
	f.conn.resizes.await(op.Ino) // as in Write
	r, _, err := do[*meta.AttrResult](f, &in.InHeader, op)
	if err != nil {
		return 0, status(err)
	}
	if r.Off == op.Off {
		// Another mount has shortened the source. The kernel learns its size by reading.
		return 0, fuse.Status(syscall.EOPNOTSUPP)
	}
	if call.raiseTo > 0 {
		f.conn.raiseBeforeReply(call, op.Ino)
	} else {
		f.conn.dropBeforeReply(call)
	}
	return uint32(r.Off - op.Off), fuse.OK
}

// observeClone tracks a Clone. A read during it may have cached the old content again.
func (c *conn) observeClone(call *Call, op *meta.Clone, a *core.Answer) {
	r, ok := a.Result.(*meta.AttrResult)
	if ok && r.Off > op.Off && c.observeExtension(call, op.Ino, r.Off, &r.Attr).paged {
		c.sequencer.dropAfterReply(call, op.Ino, pageSpan(op.Off, endOfFile))
	}
}
