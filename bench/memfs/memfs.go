// Package memfs is an in-memory filesystem on go-fuse's stock server. It does
// almost no work for a request, so its speed is the cost of FUSE itself, which
// the benchmarks call the limit. It shares no code with the product's FUSE adapter.
//
// The kernel may cache everything for an hour, but still checks permissions and
// sends FLUSH and GETXATTR, as it does for any filesystem with full POSIX behaviour.
//
// This package is not a supported API.
package memfs

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

const cacheTimeout = time.Hour

// Serve mounts an empty filesystem on dir, calls ready, and serves until it is
// unmounted or ctx ends. It requires root.
func Serve(ctx context.Context, dir string, ready func()) error {
	fs := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		inodes:        map[uint64]*inode{},
		listings:      map[uint64][]fuse.DirEntry{},
	}
	fs.newInode(syscall.S_IFDIR|0o755, fuse.Owner{})
	server, err := fuse.NewServer(fs, dir, &fuse.MountOptions{
		Name: "memfs", FsName: "memfs", DirectMountStrict: true, Options: []string{"default_permissions"},
		MaxWrite: 1 << 20, MaxReadAhead: 1 << 20, MaxBackground: 64,
		ExplicitDataCacheControl: true, EnableSymlinkCaching: true,
		ExtraCapabilities: fuse.CAP_HANDLE_KILLPRIV_V2 | fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_ASYNC_DIO | fuse.CAP_READDIRPLUS_AUTO,
	})
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH|syscall.MNT_FORCE) })()
	ready()
	server.Serve()
	return nil
}

type filesystem struct {
	fuse.RawFileSystem

	mu       sync.Mutex
	inodes   map[uint64]*inode
	listings map[uint64][]fuse.DirEntry // by directory handle
	lastID   uint64                     // of inodes and directory handles
}

type inode struct {
	fuse.Attr
	lookups  uint64 // references held by the kernel
	data     []byte // file content or symlink target
	children map[string]*inode
}

func (fs *filesystem) newInode(mode uint32, owner fuse.Owner) *inode {
	fs.lastID++
	n := &inode{Attr: fuse.Attr{Ino: fs.lastID, Mode: mode, Nlink: 1, Owner: owner, Blksize: 4096}}
	if n.IsDir() {
		n.children = map[string]*inode{}
	}
	now := time.Now()
	n.SetTimes(&now, &now, &now)
	fs.inodes[n.Ino] = n
	return n
}

func (fs *filesystem) dropIfUnused(n *inode) {
	if n.Nlink == 0 && n.lookups == 0 {
		delete(fs.inodes, n.Ino)
	}
}

func (n *inode) touch() {
	now := time.Now()
	n.SetTimes(nil, &now, &now)
}

func (n *inode) resize(size uint64) {
	if size <= n.Size {
		n.data = n.data[:size]
	} else {
		n.data = append(n.data, make([]byte, size-n.Size)...)
	}
	n.Size, n.Blocks = size, (size+511)/512
}

func (fs *filesystem) Forget(id, lookups uint64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if n := fs.inodes[id]; n != nil {
		n.lookups -= lookups
		fs.dropIfUnused(n)
	}
}

func (fs *filesystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	out.Attr = fs.inodes[in.NodeId].Attr
	out.SetTimeout(cacheTimeout)
	return fuse.OK
}

func (fs *filesystem) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.inodes[in.NodeId]
	if mode, ok := in.GetMode(); ok {
		n.Mode = n.Mode&syscall.S_IFMT | mode
	}
	if uid, ok := in.GetUID(); ok {
		n.Uid = uid
	}
	if gid, ok := in.GetGID(); ok {
		n.Gid = gid
	}
	if size, ok := in.GetSize(); ok {
		n.resize(size)
		n.touch()
	}
	if t, ok := in.GetATime(); ok {
		n.SetTimes(&t, nil, nil)
	}
	if t, ok := in.GetMTime(); ok {
		n.SetTimes(nil, &t, nil)
	}
	out.Attr = n.Attr
	out.SetTimeout(cacheTimeout)
	return fuse.OK
}

func (fs *filesystem) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if in.Flags&syscall.O_TRUNC != 0 {
		fs.mu.Lock()
		defer fs.mu.Unlock()
		fs.inodes[in.NodeId].resize(0)
		fs.inodes[in.NodeId].touch()
	}
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return fuse.OK
}

func (fs *filesystem) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.inodes[in.NodeId]
	count := copy(buf[:in.Size], n.data[min(in.Offset, n.Size):])
	return fuse.ReadResultData(buf[:count]), fuse.OK
}

func (fs *filesystem) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	n := fs.inodes[in.NodeId]
	n.resize(max(n.Size, in.Offset+uint64(len(data))))
	n.touch()
	return uint32(copy(n.data[in.Offset:], data)), fuse.OK
}

func (fs *filesystem) Readlink(_ <-chan struct{}, in *fuse.InHeader) ([]byte, fuse.Status) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.inodes[in.NodeId].data, fuse.OK
}

func (*filesystem) GetXAttr(<-chan struct{}, *fuse.InHeader, string, []byte) (uint32, fuse.Status) {
	return 0, fuse.ENOATTR
}

func (*filesystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	const blocks = 1 << 28
	*out = fuse.StatfsOut{Bsize: 4096, Frsize: 4096, NameLen: 255, Blocks: blocks, Bfree: blocks, Bavail: blocks}
	return fuse.OK
}

func (*filesystem) Flush(<-chan struct{}, *fuse.FlushIn) fuse.Status    { return fuse.OK }
func (*filesystem) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status    { return fuse.OK }
func (*filesystem) FsyncDir(<-chan struct{}, *fuse.FsyncIn) fuse.Status { return fuse.OK }
