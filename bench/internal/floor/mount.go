package floor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const readAheadKiB = "8192"

// Mount shows the servers' file under every name in dir, calls ready, and serves until ctx ends.
func Mount(ctx context.Context, dir string, size int64, addresses []string, ready func()) error {
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("open /dev/fuse: %w", err)
	}
	c, err := newClient(device, addresses)
	if err != nil {
		return err
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,max_read=%d", device, piece)
	if err := unix.Mount("floor", dir, "fuse.floor", 0, options); err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH|unix.MNT_FORCE)
	go func() { c.ended <- c.serve(&oneFile{fuse.NewDefaultRawFileSystem(), uint64(size)}) }()
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return err
	}
	if err := os.WriteFile(fmt.Sprintf("/sys/class/bdi/0:%d/read_ahead_kb", unix.Minor(stat.Dev)), []byte(readAheadKiB), 0); err != nil {
		return err
	}
	ready()
	select {
	case <-ctx.Done():
		return nil
	case err := <-c.ended:
		return err
	}
}

// serve reads the device until an error. It sends the batches whenever the device is empty.
func (c *client) serve(files fuse.RawFileSystem) error {
	others := fuse.NewProtocolServer(files, &fuse.MountOptions{
		MaxWrite: piece, MaxBackground: 128, DisableXAttrs: true,
		ExtraCapabilities: fuse.CAP_ASYNC_DIO, DisabledCapabilities: fuse.CAP_PASSTHROUGH,
	})
	poller, err := os.NewFile(uintptr(c.device), "fuse").SyscallConn()
	if err != nil {
		return err
	}
	pollErr := poller.Read(func(uintptr) (done bool) {
		for err == nil {
			err = c.serveRequest(others)
		}
		if err == unix.EAGAIN {
			err = c.sendBatches()
		}
		return err != nil
	})
	return errors.Join(err, pollErr)
}

func (c *client) serveRequest(others *fuse.ProtocolServer) error {
	const opRead, opWrite, opFsync = 15, 16, 20
	var in fuse.WriteIn // a ReadIn has the same layout
	header := unsafe.Slice((*byte)(unsafe.Pointer(&in)), unsafe.Sizeof(in))
	n, err := unix.Readv(c.device, [][]byte{header, c.behindRun()})
	if err != nil {
		return err
	}
	switch in.Opcode {
	case opRead:
		if err = c.drain(); err == nil {
			c.read(in.Unique, int64(in.Offset), int(in.Size))
		}
	case opWrite:
		c.write(int64(in.Offset), int(in.Size))
		c.reply(in.Unique, le.AppendUint64(nil, uint64(in.Size)))
	case opFsync:
		if err = c.drain(); err == nil {
			c.reply(in.Unique, nil)
		}
	default:
		request, reply := slices.Concat(header, c.behindRun()[:max(n-len(header), 0)])[:n], make([]byte, page)
		if n, _ := others.HandleRequest([][]byte{request}, [][]byte{reply}); n > 0 {
			_, _ = unix.Write(c.device, reply[:n]) // as in reply
		}
	}
	return err
}

func (c *client) reply(unique uint64, data []byte) {
	var header [16]byte
	le.PutUint32(header[:], uint32(len(header)+len(data)))
	le.PutUint64(header[8:], unique)
	_, _ = unix.Writev(c.device, [][]byte{header[:], data}) // fails if the kernel no longer waits
}

// oneFile answers the requests that move no data.
type oneFile struct {
	fuse.RawFileSystem
	size uint64
}

func (f *oneFile) attributes(node uint64) fuse.Attr {
	if node == fuse.FUSE_ROOT_ID {
		return fuse.Attr{Ino: node, Mode: fuse.S_IFDIR | 0o700, Nlink: 2}
	}
	return fuse.Attr{Ino: node, Mode: fuse.S_IFREG | 0o600, Nlink: 1, Size: f.size}
}

func (f *oneFile) Lookup(_ <-chan struct{}, _ *fuse.InHeader, _ string, out *fuse.EntryOut) fuse.Status {
	out.NodeId = fuse.FUSE_ROOT_ID + 1
	out.Attr = f.attributes(out.NodeId)
	out.SetEntryTimeout(time.Hour)
	out.SetAttrTimeout(time.Hour)
	return fuse.OK
}

func (f *oneFile) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = f.attributes(in.NodeId)
	out.SetTimeout(time.Hour)
	return fuse.OK
}

// Open lets only readers use the page cache.
func (*oneFile) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if in.Flags&(unix.O_ACCMODE|unix.O_DIRECT) != 0 {
		out.OpenFlags = fuse.FOPEN_DIRECT_IO
	}
	return fuse.OK
}
