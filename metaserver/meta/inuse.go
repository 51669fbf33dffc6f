package meta

import "agentdrive/internal/wire"

// A program that keeps a file open writes back what it has cached, so replacing the file under
// it undoes the change or corrupts the file. Opening a file involves no server, so the leader
// asks the mounts before a merge, a rollback or a restore.

// HeaderReportsUse is a gRPC header of a client's stream. It says that the client answers AskUse.
const HeaderReportsUse = "agentdrive-reports-use"

// CallCheckUnused takes a CheckUnusedCall to the leader of the drive's group, and returns a
// CheckUnusedReply. errs.Busy names the files that are in use, and their holders.
const CallCheckUnused = "CheckUnused"

// CheckUnusedCall lists files that the caller is about to replace.
type CheckUnusedCall struct {
	Group uint32
	Drive DriveID
	Files []ReplacedFile
	// Token, with write access, replaces the cluster key for one file. The answer then names no holder.
	Token string `json:",omitempty"`
}

// CheckUnusedReply says that no file is known to be in use.
type CheckUnusedReply struct {
	// Unchecked names the mounts that know one of the files, and are too old to say whether they write it.
	Unchecked []string `json:",omitempty"`
}

// ReplacedFile is a regular file that loses a name or gets other content, or a directory that is removed.
type ReplacedFile struct {
	Ino     Ino
	Path    RawPath
	InPlace bool `json:",omitempty"` // its open handles will see other content
}

// UseKind says how a mount uses a file.
type UseKind uint8

// The kinds of use. Clients report only the first three, and UseShared.
const (
	UseLocked  UseKind = 1
	UseWriting UseKind = 2 // open or mapped for writing; of a directory: open, or a working directory
	UseRunning UseKind = 3
	UseOpen    UseKind = 4 // by an older mount, which does not say how
	UseSilent  UseKind = 5 // the mount does not answer
	UseUnknown UseKind = 6 // an older mount has looked the file up
	UseShared  UseKind = 7 // see SharedPagesLock
)

// FileUse is one use of a file.
type FileUse struct {
	Ino  Ino
	Kind UseKind
	PID  uint32 // on the mount's host, or 0
}

// Use returns the use that a lock stands for.
func (x *FileLock) Use() FileUse {
	switch x.Purpose() {
	case PurposeSharedPages:
		return FileUse{Ino: x.Ino, Kind: UseShared}
	case PurposeProgram:
		return FileUse{Ino: x.Ino, Kind: UseRunning}
	}
	return FileUse{x.Ino, UseLocked, x.PID}
}

// AskUse asks how files that the session pins are being used. The answer is one UseReport.
type AskUse struct {
	ID    uint64
	Files []Ino // ascending
}

// Flags in AskUse.ID, for the questions behind inotify events. A client that does not know
// them returns them with the ID, and answers the plain question.
const (
	// AskUnpublished also counts a closed file as UseWriting while the servers lack some of its data.
	AskUnpublished uint64 = 1 << 63
	// AskAfterPublish delays the answer until all that the client has buffered is durable.
	AskAfterPublish uint64 = 1 << 62
)

// AskPinned is a flag in AskUse.ID for the holder of the blanket lease. It reports each file that it pins as UseLocked.
const AskPinned uint64 = 1 << 61

// FrameKind implements Frame.
func (*AskUse) FrameKind() FrameKind { return FrameAskUse }

// Wire codes the fields in order.
func (x *AskUse) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.List(c, &x.Files, wire.Uint[Ino])
}

// UseReport answers AskUse, with at most one use of each kind for a file.
type UseReport struct {
	ID   uint64
	Uses []FileUse
}

// FrameKind implements Frame.
func (*UseReport) FrameKind() FrameKind { return FrameUseReport }

// Wire codes the fields in order.
func (x *UseReport) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	wire.List(c, &x.Uses, func(c *wire.Coder, u *FileUse) {
		wire.Uint(c, &u.Ino)
		wire.Uint(c, &u.Kind)
		c.U32(&u.PID)
		if c.Decoding() && c.Err() == nil && (u.Kind < UseLocked || u.Kind > UseRunning) && u.Kind != UseShared {
			c.Fail("use of kind %d", u.Kind)
		}
	})
}
