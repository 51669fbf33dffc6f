package kernel

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Handles are numbers that never come again, with the access mode in the last
// two bits: with FLUSH the kernel does not say otherwise whether a handle was
// opened for writing. They name nothing here but the owners of locks.
const (
	handleStep   = 8
	handleDirect = 4 // FOPEN_DIRECT_IO
)

// handleOf returns the handle that a request opens, without its flags. It is the same
// when the kernel delivers the request again.
func handleOf(unique uint64) uint64 { return unique &^ resent * handleStep }

// open answers OPEN and CREATE.
//
// The kernel keeps its pages where the Backend vouches for them; else the open
// drops them, so that a mapping made after it sees what others wrote before
// it. An O_APPEND handle bypasses the page cache (C8): the kernel would copy
// appended bytes into pages at the end of file it believes in. So does every
// handle that can write, unless told otherwise: see Config.CachedWrites. And
// so do readers of a file that others have just cut: see view.
func (f *fileSystem) open(h *fuse.InHeader, ino meta.Ino, flags uint32, out *fuse.OpenOut) {
	open := f.backend.OpenFile
	if b, ok := f.backend.(WriteOnlyOpener); ok && flags&syscall.O_ACCMODE == syscall.O_WRONLY {
		open = b.OpenWriteOnly
	}
	if open(ino) {
		out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
	}
	out.Fh = handleOf(h.Unique) | uint64(flags&syscall.O_ACCMODE)
	bypass := f.conn.directWrites
	if flags&syscall.O_ACCMODE == syscall.O_RDONLY {
		bypass = f.conn.directMaps && f.conn.viewOf(ino).cut.within(settleTime)
	}
	if flags&(syscall.O_APPEND|syscall.O_DIRECT) != 0 || bypass {
		out.OpenFlags |= fuse.FOPEN_DIRECT_IO
		out.Fh |= handleDirect
	} else {
		f.conn.nodes.update(f.conn.node(ino), func(n *node) { n.view.read = true })
	}
}

// Open implements fuse.RawFileSystem. Access was checked by the kernel,
// O_TRUNC arrives as SETATTR.
func (f *fileSystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if in.Flags&syscall.O_ACCMODE != syscall.O_RDONLY {
		if st := f.checkNotRunning(&in.InHeader); !st.Ok() {
			return st
		}
	}
	f.open(&in.InHeader, f.ino(in.NodeId), in.Flags, out)
	f.markRunning(in, out.Fh)
	return fuse.OK
}

// Release implements fuse.RawFileSystem.
func (f *fileSystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	f.unlockFile(&in.InHeader, in.Fh)
	f.conn.saved.remove(handleKey(in.Fh))
	f.conn.nodes.close(in.NodeId)
	f.backend.CloseFile(f.ino(in.NodeId))
}

// filled is a read result that stands in the reply buffer already.
type filled []byte

// Bytes implements fuse.ReadResult.
func (r filled) Bytes([]byte) ([]byte, fuse.Status) { return r, fuse.OK }

// Size implements fuse.ReadResult.
func (r filled) Size() int { return len(r) }

// Done implements fuse.ReadResult.
func (filled) Done() {}

// Readv hands the bytes over: there is nothing to copy when they stand at
// their place.
func (r filled) Readv(dst [][]byte) (int, fuse.Status) {
	if len(dst) == 1 && len(r) > 0 && len(dst[0]) >= len(r) && &dst[0][0] == &r[0] {
		return len(r), fuse.OK
	}
	n := 0
	for _, d := range dst {
		n += copy(d, r[n:])
	}
	return n, fuse.OK
}

// planAttempts bounds how often a read is planned anew.
const planAttempts = 5

// direct reports whether a READ fills no pages. Those of read(2) past the pages
// name the owner of locks; a page fault through the same handle does not.
func direct(in *fuse.ReadIn) bool { return in.ReadFlags&fuse.READ_LOCKOWNER != 0 }

// Read implements fuse.RawFileSystem.
func (f *fileSystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	buf = buf[:min(len(buf), int(in.Size))]
	op := core.ReadFile{Ino: f.ino(in.NodeId), Off: in.Offset, Len: uint32(len(buf)), Direct: direct(in)}
	var n int
	for attempt := 1; ; attempt++ {
		plan, _, err := do[*core.FilePlan](f, &in.InHeader, op)
		if err != nil {
			return nil, status(err)
		}
		if n, err = f.backend.ReadData(f.conn.call(in.Unique), plan, buf); err == nil {
			break
		}
		if status(err) == fuse.EINTR {
			return nil, fuse.EINTR
		}
		// A plan that slept (a stopped process, a long wait for servers) may
		// name blocks that were overwritten and deleted since: ask again. A
		// subtree mount is refused such a block instead of told that it is gone.
		if attempt == planAttempts || !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.Refused) {
			f.conn.log.Error("file data is unreadable; see `agentdrive status`", "inode", uint64(op.Ino), "offset", op.Off, "err", err)
			return nil, fuse.EIO
		}
		op.Fresh = true
	}
	if n < 0 || n > len(buf) {
		return nil, status(errs.E("kernel.read", errs.IO, "backend returned more data than requested", nil))
	}
	if size := f.conn.call(in.Unique).beyond; size > 0 {
		f.conn.raiseDuringRead(op.Ino, size)
	}
	switch {
	case op.Direct: // who has these bytes must not find older ones in a mapping
		f.conn.awaitDropsBriefly(op.Ino)
	case n < len(buf):
		f.conn.nodes.update(in.NodeId, func(x *node) { x.view.ended(op.Off + uint64(n)) })
	}
	return filled(buf[:n]), fuse.OK
}

// Write implements fuse.RawFileSystem. data is not part of a pooled buffer
// (see takeRequest), so that the core may keep it. FUSE_WRITE_LOCKOWNER means
// nothing: locks are advisory.
func (f *fileSystem) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	if len(data) < int(in.Size) {
		return 0, fuse.EINVAL
	}
	data = data[:in.Size]
	writeback := in.WriteFlags&fuse.WRITE_CACHE != 0
	op := core.WriteFile{
		Cred: f.cred(&in.InHeader), Ino: f.ino(in.NodeId), Off: in.Offset, Data: data,
		// Dirty pages of a mapping go where they were, even if the
		// handle that the kernel lends them appends.
		Append:    in.Flags&syscall.O_APPEND != 0 && !writeback,
		Sync:      in.Flags&(syscall.O_SYNC|syscall.O_DSYNC) != 0,
		KillPriv:  in.WriteFlags&fuse.WRITE_KILL_SUIDGID != 0,
		Writeback: writeback,
	}
	call := f.conn.call(in.Unique)
	call.direct = in.Fh&handleDirect != 0
	if call.direct && !writeback {
		f.conn.resizes.await(op.Ino) // a busy writer would have every probe discarded
	}
	if _, _, err := do[*meta.AttrResult](f, &in.InHeader, op); err != nil {
		return 0, status(err)
	}
	switch {
	case call.beyond > 0:
		f.conn.raiseFirst(call, op.Ino)
	case call.uncovers:
		f.conn.dropFirst(call)
	}
	return in.Size, fuse.OK
}

// Flush implements fuse.RawFileSystem: close(2) of a descriptor. A handle that
// cannot write has nothing to publish and no error to collect. Every close
// releases the process's fcntl locks on the file, after what they protected.
func (f *fileSystem) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	reads := in.Fh&syscall.O_ACCMODE == syscall.O_RDONLY
	if reads && f.conn.locks.none() {
		return fuse.OK
	}
	defer f.conn.letDie(in.Unique)()
	var err error
	if !reads {
		_, _, err = do[*meta.EmptyResult](f, &in.InHeader, core.Flush{Ino: f.ino(in.NodeId)})
	}
	lockErr := f.unlockAll(&in.InHeader, in.Fh, lockOwner{f.ino(in.NodeId), false, in.LockOwner})
	if err == nil {
		err = lockErr
	}
	return status(err)
}

// Fsync implements fuse.RawFileSystem; fdatasync is no less.
func (f *fileSystem) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	_, _, err := do[*meta.EmptyResult](f, &in.InHeader, core.Fsync{Ino: f.ino(in.NodeId)})
	return status(err)
}

// Ioctl implements fuse.RawFileSystem: there are none.
func (*fileSystem) Ioctl(<-chan struct{}, *fuse.IoctlIn, []byte, *fuse.IoctlOut, []byte) fuse.Status {
	return fuse.Status(syscall.ENOTTY)
}
