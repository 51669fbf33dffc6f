//go:build linux

package kernel

import (
	"context"
	"errors"
	"os"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/sharedpages"
	"agentdrive/metaserver/meta"
)

// SharedPages lets the mounts of a process keep one copy of a large file in the page cache.
type SharedPages = sharedpages.Pages

// SharedPagesConfig configures SharedPages.
type SharedPagesConfig = sharedpages.Config

// ProcessSet is a set of processes of this host.
type ProcessSet = sharedpages.ProcessSet

// NewSharedPages continues the content mount of the previous daemon, if there is one. The caller
// takes the other mounts over next, and then calls Resume.
func NewSharedPages(cfg SharedPagesConfig) (*SharedPages, error) {
	return sharedpages.New(cfg, contentMounter{cfg})
}

// SharingBackend is a Backend whose large files can use SharedPages.
type SharingBackend interface {
	Backend
	// MayShare reports whether the cluster allows shared pages, and the servers have all data of the file.
	MayShare(ino meta.Ino) bool
	// ContentID returns a name that only files with the same bytes have, or "" if the file is too fragmented.
	ContentID(cancel <-chan struct{}, file *meta.Attr) (string, error)
	// DriveID returns the session's drive.
	DriveID() meta.DriveID
}

// newSharer returns nil if the mount cannot share.
func (m *Mount) newSharer(b Backend) *sharedpages.Sharer {
	backend, ok := b.(SharingBackend)
	if m.cfg.SharedPages == nil || !ok || m.cfg.Workspace == "" || m.inside {
		return nil
	}
	return m.cfg.SharedPages.NewSharer(sharedpages.MountConfig{
		Device: m.dev, Workspace: m.cfg.Workspace, ReadOnly: m.cfg.Mode == meta.ReadOnly, Snapshot: isSnapshot(b),
		Sandbox: m.cfg.Sandbox, Conn: sharingConn{m.conn}, Session: sharingSession{backend}, Logger: m.conn.log,
	})
}

// StopSharing is called after an unmount. Handles that use shared pages see no later write.
func (m *Mount) StopSharing(ctx context.Context) { m.conn.sharer.Stop(ctx) }

// admitOpen precedes each open and truncation. It returns the backing id if the handle must pass through, and otherwise 0.
func (c *conn) admitOpen(h *fuse.InHeader, flags uint32) (backingID int32, _ fuse.Status) {
	if c.sharer == nil {
		return 0, fuse.OK
	}
	backingID, errno := c.sharer.Admit(c.call(h.Unique), openOf(h, flags))
	return backingID, fuse.Status(errno)
}

func openOf(h *fuse.InHeader, flags uint32) sharedpages.Open {
	return sharedpages.Open{Ino: meta.Ino(h.NodeId), Handle: handleOf(h.Unique), Thread: h.Pid, Flags: flags}
}

// AtLimit returns the error with which ReadData fails at its drive's bandwidth limit, or nil if ReadData should wait.
func (c *Call) AtLimit() error {
	if c == nil {
		return nil
	}
	return c.source.AtLimit()
}

// sharingSession implements sharedpages.Session.
type sharingSession struct{ SharingBackend }

func (s sharingSession) Do(cancel <-chan struct{}, op any) core.Answer {
	call := NewCall(cancel, 0)
	a := s.SharingBackend.Do(call, op)
	for _, finished := range call.onWritten {
		finished()
	}
	return a
}

func (s sharingSession) ReadData(read sharedpages.Call, plan *core.FilePlan, dst []byte) (int, error) {
	call := read.(*Call) // from contentBackend.ReadData
	n, err := s.SharingBackend.ReadData(call, plan, dst)
	if errors.Is(err, sharedpages.ErrLimited) {
		call.releaseLent() // another session will fill the reply
	}
	return n, err
}

// sharingConn implements sharedpages.Conn.
type sharingConn struct{ conn *conn }

// The ioctls FUSE_DEV_IOC_BACKING_OPEN and FUSE_DEV_IOC_BACKING_CLOSE.
const backingOpen, backingClose = 0x4010e501, 0x4004e502

func (c sharingConn) Inode(ino meta.Ino) (size uint64, isOpen bool) {
	n := c.conn.nodes.get(uint64(ino))
	return n.view.size, n.opens != 0
}

func (c sharingConn) OpenBacking(fd int) (int32, error) {
	id, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(c.conn.dev.FD()), backingOpen, uintptr(unsafe.Pointer(&fuse.BackingMap{Fd: int32(fd)})))
	if errno != 0 {
		return 0, os.NewSyscallError("ioctl", errno)
	}
	return int32(id), nil
}

func (c sharingConn) CloseBacking(id int32) {
	c.conn.goNotify(func() { _ = unix.IoctlSetPointerInt(c.conn.dev.FD(), backingClose, int(id)) }) // 0 is no id
}

func (c sharingConn) Ended() <-chan struct{} { return c.conn.ended }
