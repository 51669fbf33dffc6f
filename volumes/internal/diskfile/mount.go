package diskfile

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/internal/fusetransport"
	"agentdrive/volumes"
)

const (
	maxWrite      = 1 << 20
	maxQuickWrite = 128 << 10
	heldInit      = "init" // the kernel's first request
)

// Opcodes, and offsets in requests.
const (
	opForget      = 2
	opRead        = 15
	opWrite       = 16
	opInterrupt   = 36
	opBatchForget = 42

	opcodeAt     = 4
	uniqueAt     = 8
	initFlags2   = 56 // fuse_init_in.flags2
	sizeAt       = 56 // of a READ
	writeFlagsAt = 72 // those of open(2)
	writeDataAt  = 80
	replyHeader  = 16
)

var native = binary.NativeEndian

// File is a mounted device.
type File struct {
	conn   *fusetransport.Conn
	server *fuse.ProtocolServer
	writes writeQueue
}

func transportConfig(log *slog.Logger) fusetransport.Config {
	return fusetransport.Config{MaxWrite: maxWrite, IdleReaders: 2, Spin: 400 * time.Microsecond, Yield: true, Log: log}
}

// Mount creates the file path and mounts the device on it. I/O is canceled when
// ctx ends. This process must not open the file. held may be nil.
func Mount(ctx context.Context, path string, device volumes.Device, held *keeper.Scope, log *slog.Logger) (*File, error) {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, errs.E("volume.attach", errs.IO, "cannot open /dev/fuse", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=%d,group_id=%d,max_read=%d", fd, unix.S_IFREG, os.Geteuid(), os.Getegid(), maxWrite)
	if err := unix.Mount("agentdrive", path, "fuse.agentdrive-volume", unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return nil, errs.E("volume.attach", errs.IO, "cannot mount "+path, errors.Join(err, unix.Close(fd)))
	}
	conn, err := fusetransport.New(fd, transportConfig(log))
	if err != nil {
		return nil, err
	}
	f := newFile(ctx, conn, device, log)
	if err := f.init(held); err != nil {
		return nil, errs.E("volume.attach", errs.IO, "cannot mount "+path, errors.Join(err, conn.Close()))
	}
	conn.Start(f)
	return f, nil
}

// TakeOver serves the file of a previous daemon. All of its requests may be repeated.
// It returns nil if the kernel was too old for the connection to be kept.
func TakeOver(ctx context.Context, device volumes.Device, held *keeper.Scope, log *slog.Logger) (*File, error) {
	request, err := keeper.Load[[]byte](held, heldInit)
	if request == nil {
		return nil, err
	}
	conn, err := fusetransport.TakeOver(held, transportConfig(log))
	if err != nil {
		return nil, err
	}
	f := newFile(ctx, conn, device, log)
	f.handle(*request, make([]byte, 4096))
	if err := conn.Resend(held); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	conn.Start(f)
	return f, nil
}

func newFile(ctx context.Context, conn *fusetransport.Conn, device volumes.Device, log *slog.Logger) *File {
	fs := &fileSystem{RawFileSystem: fuse.NewDefaultRawFileSystem(), ctx: ctx, device: device, log: log}
	return &File{conn: conn, server: fuse.NewProtocolServer(fs, &fuse.MountOptions{
		DisableXAttrs: true, MaxWrite: maxWrite, MaxBackground: 64, ExtraCapabilities: fuse.CAP_ASYNC_DIO, ExplicitDataCacheControl: true,
		DisabledCapabilities: fuse.CAP_PASSTHROUGH, Logger: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	})}
}

func (f *File) init(held *keeper.Scope) error {
	request, err := f.conn.ReadInit()
	if err != nil {
		return err
	}
	if !f.conn.WriteInit(f.handle(request, make([]byte, 4096))) {
		return errors.New("the kernel refused the reply to INIT")
	}
	if len(request) < initFlags2+4 || uint64(native.Uint32(request[initFlags2:]))<<32&fusetransport.CapResend == 0 {
		return nil
	}
	if err := f.conn.Keep(held); err != nil {
		return err
	}
	return keeper.Save(held, heldInit, request)
}

// handle executes a request, and returns its reply, which it builds in out.
func (f *File) handle(msg, out []byte) []byte {
	in := [][]byte{msg}
	if native.Uint32(msg[opcodeAt:]) == opWrite {
		in = [][]byte{msg[:writeDataAt], msg[writeDataAt:]}
	}
	n, status := f.server.HandleRequest(in, [][]byte{out})
	if n == 0 {
		n = replyHeader
		native.PutUint32(out, replyHeader)
		native.PutUint32(out[4:], uint32(-status))
		copy(out[uniqueAt:], msg[uniqueAt:uniqueAt+8])
	}
	return out[:n]
}

// request is a fusetransport.Job.
type request struct {
	file   *File
	to     fusetransport.Replier
	msg    []byte
	free   func() // of msg
	queued bool   // in file.writes
}

// Accept implements fusetransport.Handler. Block I/O cannot be interrupted.
func (f *File) Accept(msg []byte, to fusetransport.Replier) fusetransport.Job {
	if slices.Contains([]uint32{opForget, opBatchForget, opInterrupt}, native.Uint32(msg[opcodeAt:])) {
		return nil
	}
	r := &request{file: f, to: to}
	r.msg, r.free = to.Retain(msg)
	// Synchronous writes overlap, so that they share a flush.
	r.queued = len(msg) > maxQuickWrite && native.Uint32(msg[writeFlagsAt:])&unix.O_DSYNC == 0
	if r.queued && !f.writes.add(r) {
		return nil
	}
	return r
}

// Ended implements fusetransport.Handler.
func (f *File) Ended(error) { f.conn.Stop() }

// Origin implements fusetransport.Job. The loop device counts as one thread. It sends small
// writes and flushes one after another, so one worker serves them best; reads overlap.
func (r *request) Origin() (thread uint32, quick bool) {
	return 1, native.Uint32(r.msg[opcodeAt:]) != opRead && len(r.msg) <= maxQuickWrite
}

// Run implements fusetransport.Job.
func (r *request) Run() {
	if !r.queued {
		r.serve()
		return
	}
	for next := r; next != nil; next = r.file.writes.next() {
		next.serve()
	}
}

func (r *request) serve() {
	size := 512
	if native.Uint32(r.msg[opcodeAt:]) == opRead {
		size += int(native.Uint32(r.msg[sizeAt:]))
	}
	out, free := r.to.Buffer(size)
	r.to.Send(r.file.handle(r.msg, out))
	free()
	r.free()
}

// Resized makes the kernel read the device's size again.
func (f *File) Resized() error {
	const notifyInvalInode, attributesOnly = 2, ^uint64(0)
	msg := make([]byte, replyHeader+24)
	native.PutUint32(msg, uint32(len(msg)))
	native.PutUint32(msg[4:], notifyInvalInode)
	native.PutUint64(msg[replyHeader:], fuse.FUSE_ROOT_ID)
	native.PutUint64(msg[replyHeader+8:], attributesOnly)
	if _, err := unix.Write(f.conn.FD(), msg); err != nil {
		return errs.E("volume.resize", errs.IO, "", err)
	}
	return nil
}
