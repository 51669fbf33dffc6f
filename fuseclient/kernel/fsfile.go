//go:build linux

package kernel

import (
	"slices"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A handle is a number that is never reused, with the access mode in its low
// two bits, because FLUSH does not otherwise say whether the handle can write.
// The number is used only to track the owners of locks.
const (
	handleStep   = 8
	handleDirect = 4 // FOPEN_DIRECT_IO
)

// handleOf returns the handle that a request opens, without its flags. It is the same
// when the kernel delivers the request again.
func handleOf(unique uint64) uint64 { return unique &^ resentBit * handleStep }

// open answers OPEN and CREATE. The kernel keeps the file's cached pages only
// if the Backend says that they are valid, so a mapping made after the open
// sees what other mounts wrote before it.
//
// Three kinds of handle bypass the page cache. An O_APPEND handle does, because
// the kernel would put the bytes at its own idea of the end of the file (C8).
// So does every writable handle, unless Config.CachedWrites is set, and a
// reader of a file that another mount has just truncated (see attrView) or that many
// mounts are changing. Caching its pages would need a lease, which the next change recalls.
func (f *fileSystem) open(h *fuse.InHeader, ino meta.Ino, flags uint32, out *fuse.OpenOut) {
	open := f.backend.OpenFile
	if b, ok := f.backend.(WriteOnlyOpener); ok && flags&syscall.O_ACCMODE == syscall.O_WRONLY {
		open = b.OpenWriteOnly
	}
	// Pages that a writable mapping can reach need twins.
	needsTwins := flags&syscall.O_ACCMODE == syscall.O_RDWR && !f.conn.directWrites && !f.conn.nodes.get(f.conn.node(ino)).mappable
	if open(ino) && !needsTwins {
		out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
	}
	out.Fh = handleOf(h.Unique) | uint64(flags&syscall.O_ACCMODE)
	bypass := f.conn.directWrites
	if flags&syscall.O_ACCMODE == syscall.O_RDONLY {
		bypass = f.conn.directMaps && (f.contendedFiles.take(ino) || f.conn.viewOf(ino).truncatedAt.within(settleTime))
	}
	if flags&(syscall.O_APPEND|syscall.O_DIRECT) != 0 || bypass {
		out.OpenFlags |= fuse.FOPEN_DIRECT_IO
		out.Fh |= handleDirect
	} else {
		f.conn.nodes.update(f.conn.node(ino), func(n *node) { n.view.cachedReader = true })
	}
}

// Open implements fuse.RawFileSystem. Access was checked by the kernel,
// O_TRUNC arrives as SETATTR.
func (f *fileSystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	backingID, st := f.conn.admitOpen(&in.InHeader, in.Flags)
	if !st.Ok() {
		return st
	}
	if in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY {
		if st := f.checkNotReplaced(&in.InHeader); !st.Ok() {
			return st
		}
		if st := f.checkNotRunning(&in.InHeader); !st.Ok() {
			return st
		}
	}
	f.open(&in.InHeader, f.ino(in.NodeId), in.Flags, out)
	if backingID != 0 {
		*out = fuse.OpenOut{Fh: handleOf(in.Unique), OpenFlags: fuse.FOPEN_PASSTHROUGH, BackingID: backingID}
	}
	f.markRunning(in, out.Fh)
	return fuse.OK
}

// Release implements fuse.RawFileSystem.
func (f *fileSystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	f.unlockFile(&in.InHeader, in.Fh)
	f.conn.forgetHandle(in.Fh)
	f.appends.byHandle.Delete(in.Fh)
	f.conn.nodes.closeHandle(in.NodeId)
	f.conn.releaseTwins(in.NodeId)
	f.backend.CloseFile(f.ino(in.NodeId))
}

// inPlaceResult is a read result whose bytes are already in the reply buffer.
type inPlaceResult []byte

// Bytes implements fuse.ReadResult.
func (r inPlaceResult) Bytes([]byte) ([]byte, fuse.Status) { return r, fuse.OK }

// Size implements fuse.ReadResult.
func (r inPlaceResult) Size() int { return len(r) }

// Done implements fuse.ReadResult.
func (inPlaceResult) Done() {}

// Readv copies the bytes to dst, unless they are there already.
func (r inPlaceResult) Readv(dst [][]byte) (int, fuse.Status) {
	if len(dst) == 1 && len(r) > 0 && len(dst[0]) >= len(r) && &dst[0][0] == &r[0] {
		return len(r), fuse.OK
	}
	n := 0
	for _, d := range dst {
		n += copy(d, r[n:])
	}
	return n, fuse.OK
}

// planAttempts bounds how often a read is planned.
const planAttempts = 5

// isOfOldPlan reports whether a failed read should be planned again. An old plan (after a process pause or a
// long wait for servers) may name blocks that have since been overwritten and deleted. A subtree mount
// gets errs.Refused for such a block instead of errs.NotExist.
func isOfOldPlan(err error) bool { return errs.Is(err, errs.NotExist) || errs.Is(err, errs.Refused) }

// isDirectRead reports whether a READ bypasses the page cache. A direct read(2)
// carries a lock owner; a page fault through the same handle does not.
func isDirectRead(in *fuse.ReadIn) bool { return in.ReadFlags&fuse.READ_LOCKOWNER != 0 }

// Read implements fuse.RawFileSystem.
func (f *fileSystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	buf = buf[:min(len(buf), int(in.Size))]
	op := core.ReadFile{Ino: f.ino(in.NodeId), Off: in.Offset, Len: uint32(len(buf)), Direct: isDirectRead(in)}
	call := f.conn.call(in.Unique)
	var n int
	var plan *core.FilePlan
	for failures := 0; ; {
		var err error
		if plan, _, err = do[*core.FilePlan](f, &in.InHeader, op); err != nil {
			return nil, status(err)
		}
		var overtaken bool
		if n, overtaken, err = f.fetchData(call, op, plan, buf); err == nil && overtaken {
			continue
		} else if err == nil {
			break
		}
		if status(err) == fuse.EINTR {
			return nil, fuse.EINTR
		}
		if failures++; failures == planAttempts || !isOfOldPlan(err) {
			f.conn.log.Error("file data is unreadable; see `agentdrive status`", "inode",
				uint64(op.Ino), "offset", op.Off, "err", err)
			return nil, fuse.EIO
		}
		op.Fresh = true
	}
	if n < 0 || n > len(buf) {
		return nil, status(errs.E("kernel.read", errs.IO, "backend returned more data than requested", nil))
	}
	if call.raiseTo > 0 {
		f.conn.raiseDuringRead(op.Ino, call.raiseTo)
	}
	if call.mappable {
		f.conn.twinRead(call, op, plan, buf[:n])
	}
	switch {
	case op.Direct: // a caller that has read these bytes must not see older ones in a mapping
		f.conn.awaitDropsBriefly(op.Ino)
	case n < len(buf):
		f.conn.nodes.update(in.NodeId, func(x *node) { x.view.noteShortRead(op.Off + uint64(n)) })
	}
	return inPlaceResult(buf[:n]), fuse.OK
}

// Write implements fuse.RawFileSystem. data is not part of a pooled buffer (see
// newRequest), so the core may keep it. FUSE_WRITE_LOCKOWNER is ignored,
// because locks are advisory.
func (f *fileSystem) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	if len(data) < int(in.Size) {
		return 0, fuse.EINVAL
	}
	data = data[:in.Size]
	writeback := in.WriteFlags&fuse.WRITE_CACHE != 0
	op := core.WriteFile{
		Cred: f.credOn(&in.InHeader, in.NodeId), Ino: f.ino(in.NodeId), Off: in.Offset, Data: data,
		// Dirty mapped pages are written at their offset, even if the kernel
		// uses an O_APPEND handle for the writeback.
		Append:    in.Flags&syscall.O_APPEND != 0 && !writeback,
		Sync:      in.Flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0,
		KillPriv:  in.WriteFlags&fuse.WRITE_KILL_SUIDGID != 0,
		Writeback: writeback,
	}
	if op.Append {
		op.Following = f.appends.following(in)
	}
	if _, op.Borrowed = f.conn.backend.(WriteBorrower); !op.Borrowed {
		op.Data = slices.Clone(data)
	}
	call := f.conn.call(in.Unique)
	call.direct = in.Fh&handleDirect != 0
	if call.direct && !writeback {
		f.conn.resizes.await(op.Ino) // a busy writer would make the kernel discard every probe
	}
	result, err := f.write(&in.InHeader, call, op)
	if err != nil {
		return 0, status(err)
	} else if writeback {
		return in.Size, fuse.OK
	}
	f.conn.finishLowAppend(call)
	if call.direct {
		f.conn.dropTwinnedPages(call, op.Ino, pageSpan(writeOffset(op, result), uint64(in.Size)))
	}
	switch {
	case call.raiseTo > 0:
		f.conn.raiseBeforeReply(call, op.Ino)
	case call.exposesPadding:
		f.conn.dropBeforeReply(call)
	}
	if result.Attr.Xattrs {
		f.removeCapabilities(&in.InHeader, call)
	}
	return in.Size, fuse.OK
}

// write runs a WRITE at the Backend, and keeps the file's twins up to date. A writeback has no result.
func (f *fileSystem) write(h *fuse.InHeader, call *Call, op core.WriteFile) (*meta.AttrResult, error) {
	n := f.conn.nodes.get(h.NodeId)
	if op.Writeback || n.mapping != mappingUnknown {
		unlock, err := f.conn.twins.lock(call, op.Ino)
		if err != nil {
			return nil, err
		}
		defer unlock()
	}
	if op.Writeback {
		return nil, f.writeMapped(h, op)
	}
	result, _, err := do[*meta.AttrResult](f, h, op)
	if err == nil && n.mappable && !call.direct {
		f.twinCachedWrite(call, op.Ino, op.Off, op.Data)
	}
	if err == nil && n.mapping != mappingUnknown {
		f.conn.lowAppends.note(call, op, result)
	}
	return result, err
}

// Flush implements fuse.RawFileSystem for close(2). A read-only handle has no
// data to flush and no error to collect. Every close releases the process's
// fcntl locks on the file, after flushing.
func (f *fileSystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	readOnly := in.Fh&syscall.O_ACCMODE == syscall.O_RDONLY
	defer f.conn.cancelIfKilled(in.Unique)()
	var err error
	if !readOnly {
		_, _, err = do[*meta.EmptyResult](f, &in.InHeader, core.Flush{Ino: f.ino(in.NodeId)})
	}
	lockErr := f.unlockAll(&in.InHeader, in.Fh, lockOwner{f.ino(in.NodeId), false, in.LockOwner})
	if err == nil {
		err = lockErr
	}
	return status(err)
}

// Fsync implements fuse.RawFileSystem. fdatasync is treated like fsync.
func (f *fileSystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	_, _, err := do[*meta.EmptyResult](f, &in.InHeader, core.Fsync{Ino: f.ino(in.NodeId)})
	return status(err)
}

// Ioctl implements fuse.RawFileSystem. No ioctl is supported.
func (*fileSystem) Ioctl(<-chan struct{}, *fuse.IoctlIn, []byte, *fuse.IoctlOut, []byte) fuse.Status {
	return fuse.Status(syscall.ENOTTY)
}
