//go:build linux

package sharedpages

import (
	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// Kernel creates the content mount. It passes the mount's requests to Pages.Answer, Pages.Forget,
// Pages.OpenContent and Pages.ReleaseContent.
type Kernel interface {
	// Check returns the reason why this process cannot use FUSE passthrough, or nil.
	Check() error
	Mount(*Pages) (ContentMount, error)
	// TakeOver continues the content mount of the previous daemon. The result has no tree yet.
	TakeOver(*Pages) (ContentMount, error)
}

// ContentMount is the mount to whose files the shared handles pass through.
type ContentMount interface {
	// Invalidate and Resize update the kernel's caches, and then call done. They do not block.
	Invalidate(items []core.Inval, done func())
	Resize(a meta.Attr, done func())
	// Lookups returns the kernel's number of references to a content file.
	Lookups(meta.Ino) uint64

	// Tree returns the descriptor of the mount's root, which Drop closes.
	Tree() int
	SetTree(fd int)
	Drop() error

	Abort() error
	HasEnded() bool
}

// Conn is the FUSE connection of a mount whose handles may pass through.
type Conn interface {
	// Inode returns the size that the kernel knows, and whether the inode has a handle.
	Inode(meta.Ino) (size uint64, isOpen bool)
	// OpenBacking returns the id by which replies name the file of a descriptor.
	OpenBacking(fd int) (id int32, err error)
	// CloseBacking frees an id in the background. It ignores 0.
	CloseBacking(id int32)
	// Ended returns a channel that is closed when the connection has ended.
	Ended() <-chan struct{}
}

// Session is a mount's session with its drive.
type Session interface {
	// Do runs an operation that is not a request of the kernel.
	Do(cancel <-chan struct{}, op any) core.Answer
	// ReadData fetches the bytes of a plan for a READ of the content mount. It may fail with the call's Source.AtLimit.
	ReadData(call Call, plan *core.FilePlan, dst []byte) (int, error)
	// OpenFile and CloseFile count the users of an inode. While it has one, the end of its lease causes an invalidation.
	OpenFile(meta.Ino) bool
	CloseFile(meta.Ino)
	// MayShare reports whether the cluster allows shared pages, and the servers have all data of the file.
	MayShare(meta.Ino) bool
	// ContentID returns a name that only files with the same bytes have, or "" if the file is too fragmented.
	ContentID(cancel <-chan struct{}, file *meta.Attr) (string, error)
	DriveID() meta.DriveID
}

// Call is a request of the kernel. kernel.Call documents the methods.
type Call interface {
	Cancel() <-chan struct{}
	Blocks()
	Answered(a *core.Answer, keep bool)
	WhenWritten(func())
}

// Open is an OPEN request.
type Open struct {
	Ino    meta.Ino
	Handle uint64 // the same if the kernel delivers the request again
	Thread uint32 // 0 if it is in another pid namespace
	Flags  uint32 // of open(2)
}

// ProcessSet is a set of processes of this host.
type ProcessSet interface{ Contains(pid int) bool }
