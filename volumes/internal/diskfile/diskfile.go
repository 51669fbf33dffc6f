// Package diskfile mounts a device as one regular file over FUSE, to back a loop
// device. A volume has a single holder, so none of the cache coherence of a drive
// mount is needed.
package diskfile

import (
	"context"
	"log/slog"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// fileSystem has one inode, its root.
type fileSystem struct {
	fuse.RawFileSystem
	ctx    context.Context
	device volumes.Device
	log    *slog.Logger
}

func (f *fileSystem) status(err error) fuse.Status {
	switch {
	case err == nil:
		return fuse.OK
	case errs.Is(err, errs.Unsupported):
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	f.log.Error("volume I/O failed", "err", err)
	if errs.Is(err, errs.NoSpace) {
		return fuse.Status(syscall.ENOSPC)
	}
	return fuse.EIO
}

func (f *fileSystem) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = fuse.Attr{Ino: fuse.FUSE_ROOT_ID, Mode: fuse.S_IFREG | 0o600, Nlink: 1, Size: f.device.Size(), Blksize: 4096}
	out.SetTimeout(time.Hour)
	return fuse.OK
}

// StatFs gives the loop device its discard granularity.
func (f *fileSystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	*out = fuse.StatfsOut{Bsize: 4096, Frsize: 4096}
	return fuse.OK
}

func (f *fileSystem) Open(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH
	return fuse.OK
}

func (f *fileSystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	size := f.device.Size()
	off := min(in.Offset, size)
	buf = buf[:min(uint64(in.Size), size-off)]
	return fuse.ReadResultData(buf), f.status(f.device.Read(f.ctx, buf, off))
}

func (f *fileSystem) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	err := f.device.Write(f.ctx, data, in.Offset)
	if err == nil && in.Flags&syscall.O_DSYNC != 0 {
		err = f.device.Flush(f.ctx)
	}
	return uint32(len(data)), f.status(err)
}

func (f *fileSystem) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	return f.status(f.device.Flush(f.ctx))
}

// Fallocate serves the loop device's discard and write-zeroes requests.
func (f *fileSystem) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	if in.Mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) == 0 {
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	return f.status(f.device.Discard(f.ctx, in.Offset, in.Length))
}
