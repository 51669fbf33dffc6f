package meta

import "agentdrive/internal/wire"

// A mount that has a file's write lease grants the locks on that file itself. So the leader asks
// the mounts before it lists the locks of a drive. It recalls no lease for that.

// HeaderReportsLocks is a gRPC header of a client's stream. It says that the client answers AskLocks.
const HeaderReportsLocks = "agentdrive-reports-locks"

// CallLocks takes a LocksCall to the leader of the drive's group, and returns a LocksReply.
const CallLocks = "Locks"

// MountLockOwner owns the lock with which a mount reserves a database, such as SQLite's in WAL mode.
const MountLockOwner = ^uint64(0)

// LocksCall asks for the locks on the files at and below Path.
type LocksCall struct {
	Group uint32
	Drive DriveID
	Path  RawPath `json:",omitempty"` // the default is Root
	// Root is the subtree that the caller may read. Of a mount that is not inside it, the reply
	// has only the name under which the history records the mount's changes.
	Root RawPath `json:",omitempty"`
	// Account, if set, is the author who asks, and who is no operator. Other authors' mounts on
	// hosts are then described like those outside Root.
	Account string `json:",omitempty"`
	Token   string `json:",omitempty"` // replaces the cluster key, and sets Root and Account
}

// LocksReply answers LocksCall.
type LocksReply struct {
	Files     []LockedFile `json:"files" doc:"Those with waiters first, and otherwise by path"`
	Truncated bool         `json:"truncated,omitempty" doc:"There are more locks than fit into the reply"`
	Unchecked []string     `json:"unchecked,omitempty" doc:"Mounts whose locks may be missing or out of date, because they did not answer, are too old to be asked, or have too many"`
}

// LockedFile is a file with its locks.
type LockedFile struct {
	Path    string     `json:"path" doc:"From the root of the drive. Bytes that are not UTF-8 are replaced"`
	Deleted bool       `json:"deleted,omitempty" doc:"The file has been deleted or replaced, and path is its last name"`
	Holders []LockUser `json:"holders"`
	Waiters []LockUser `json:"waiters" doc:"Blocked calls. A program that polls for a lock, as SQLite does, is not among them"`
}

// LockUser holds a lock, or waits for it.
type LockUser struct {
	Mount     string `json:"mount" doc:"Such as sandbox/NAME:/work or HOST:/mnt/work. The same as author if the caller may not see where the mount is"`
	Author    string `json:"author" doc:"The name of the mount's changes in the drive's history"`
	PID       uint32 `json:"pid,omitempty" doc:"The process, as the mount's daemon sees it"`
	Type      string `json:"type" enum:"flock,fcntl,database,turn,program,shared-pages" doc:"database: the mount has a SQLite WAL or LMDB database open; if exclusive, that keeps out all other mounts. turn: the mount may run transactions on a SQLite WAL database. program: the file is being run. shared-pages: a sandbox reads the file through shared pages."`
	Exclusive bool   `json:"exclusive"`
	Start     uint64 `json:"start,omitempty" doc:"For fcntl: the first byte"`
	Length    uint64 `json:"length,omitempty" doc:"For fcntl: absent if the lock reaches to the end of the file"`
}

// Values of LockUser.Type.
const (
	LockTypeFlock       = "flock"
	LockTypeFcntl       = "fcntl"
	LockTypeDatabase    = "database"
	LockTypeTurn        = "turn" // see TurnLock
	LockTypeProgram     = "program"
	LockTypeSharedPages = "shared-pages" // see SharedPagesLock
)

// AskLocks asks a client for its locks. The answer is one LockReport.
type AskLocks struct{ ID uint64 }

// FrameKind implements Frame.
func (*AskLocks) FrameKind() FrameKind { return FrameAskLocks }

// Wire codes the fields in order.
func (x *AskLocks) Wire(c *wire.Coder) { c.U64(&x.ID) }

// MaxReportedLocks bounds each list of a LockReport.
const MaxReportedLocks = 4096

// LockReport answers AskLocks. A list with MaxReportedLocks entries may be incomplete.
type LockReport struct {
	ID      uint64
	Held    []FileLock
	Waiting []FileLock // requests that are blocked in the client; the leader knows the others
}

// FrameKind implements Frame.
func (*LockReport) FrameKind() FrameKind { return FrameLockReport }

// Wire codes the fields in order.
func (x *LockReport) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	for _, list := range []*[]FileLock{&x.Held, &x.Waiting} {
		wire.List(c, list, func(c *wire.Coder, l *FileLock) { l.Wire(c) })
		if c.Decoding() && c.Err() == nil && len(*list) > MaxReportedLocks {
			c.Fail("report of %d locks", len(*list))
		}
	}
}
