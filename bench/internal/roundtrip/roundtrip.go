// Package roundtrip is the cheapest FUSE client of a server process, and so the reference for a
// drive's cold reads. The thread that got the kernel's request sends it over loopback TCP and
// blocks. A thread of the server reads the disk with O_DIRECT and replies with a CRC32C.
//
// Only files that are opened read-only take that path. Everything else goes straight to a local
// directory. There is no TLS, authorization or failover.
package roundtrip

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

const connections = 4

// Mount shows source on dir, calls ready, and serves until it is unmounted or ctx ends.
// It runs server, which must call Serve, with the connections as its extra files.
func Mount(ctx context.Context, source, dir string, server *exec.Cmd, ready func()) error {
	c := &client{idle: make(chan connection, connections)}
	for range connections {
		near, far, err := connect()
		if err != nil {
			return err
		}
		c.idle <- connection{socket: near, buffer: make([]byte, maxReply)}
		server.ExtraFiles = append(server.ExtraFiles, far)
	}
	if err := server.Start(); err != nil {
		return err
	}
	defer func() { _, _ = server.Process.Kill(), server.Wait() }() // Wait reports the signal
	for _, far := range server.ExtraFiles {
		_ = far.Close() // so that reads fail if the server dies
	}
	root, err := fs.NewLoopbackRoot(source)
	if err != nil {
		return err
	}
	timeout := time.Hour
	mount, err := fs.Mount(dir, &node{root.(*fs.LoopbackNode), c}, &fs.Options{
		AttrTimeout: &timeout, EntryTimeout: &timeout,
		MountOptions: fuse.MountOptions{
			Name: "roundtrip", DirectMountStrict: true, MaxWrite: maxRead, DisableXAttrs: true,
			DisabledCapabilities: fuse.CAP_PASSTHROUGH, DisableSplice: true,
		},
	})
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH|syscall.MNT_FORCE) })()
	ready()
	mount.Wait()
	return nil
}

// connect returns both ends of a loopback TCP connection.
func connect() (near, far *os.File, err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	defer listener.Close()
	if near, err = blocking(net.Dial("tcp", listener.Addr().String())); err != nil {
		return nil, nil, err
	}
	far, err = blocking(listener.Accept())
	return near, far, err
}

// blocking takes a new socket out of Go's poller, so that the kernel wakes the waiting thread directly.
func blocking(conn net.Conn, err error) (*os.File, error) {
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	f, err := conn.(*net.TCPConn).File()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	fd, err := syscall.Dup(int(f.Fd()))
	if err != nil {
		return nil, err
	}
	syscall.CloseOnExec(fd)
	err = syscall.SetNonblock(fd, false)
	return os.NewFile(uintptr(fd), "socket"), err
}

type client struct {
	idle  chan connection
	opens atomic.Uint64
}

type node struct {
	*fs.LoopbackNode
	client *client
}

func (n *node) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return &node{child.(*fs.LoopbackNode), n.client}
}

func (n *node) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	if flags&syscall.O_ACCMODE != syscall.O_RDONLY {
		return n.LoopbackNode.Open(ctx, flags)
	}
	return &file{client: n.client, open: n.client.opens.Add(1), path: n.RootData.Path + "/" + n.Path(nil)}, 0, 0
}

type file struct {
	client *client
	open   uint64
	path   string
}

func (f *file) Read(_ context.Context, dst []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	c := <-f.client.idle
	defer func() { f.client.idle <- c }()
	data, err := c.read(request{open: f.open, offset: offset, length: len(dst), path: f.path})
	if err != nil {
		fmt.Fprintln(os.Stderr, f.path, err)
		return nil, syscall.EIO
	}
	return fuse.ReadResultData(dst[:copy(dst, data)]), 0
}

// Serve is the server process of Mount. It returns when the first connection ends.
func Serve() error {
	const firstExtraFile = 3
	ended := make(chan error, connections)
	for i := range uintptr(connections) {
		go func() { ended <- serve(os.NewFile(firstExtraFile+i, "socket")) }()
	}
	if err := <-ended; !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}
