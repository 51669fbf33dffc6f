package meta

import "agentdrive/internal/wire"

// CallSetSharedPages takes a SharedPagesCall to the leader of the group, and returns Empty. It needs ClusterV6.
const CallSetSharedPages = "SetSharedPages"

// SharedPagesCall sets whether the readers of a drive's large files may take a SharedPagesLock.
type SharedPagesCall struct {
	Group uint32
	Drive DriveID
	On    bool
}

// MinSharedSize is the size from which the sandboxes of a host share the pages of a file.
const MinSharedSize = 16 << 20

// SharedPagesLock is held by a mount that shares a file's pages with other drives. Meanwhile the leader refuses other
// sessions' changes of the content with errs.Busy. Only the leader decides about this lock. Taking or
// testing it fails with errs.Unsupported unless the drive is set to shared pages. It needs ClusterV6.
func SharedPagesLock(ino Ino, kind LockKind) FileLock {
	return reservedLock(PurposeSharedPages, ino, sharedPagesOwner, kind)
}

// SharesPages reports whether x is a SharedPagesLock.
func (x FileLock) SharesPages() bool { return x.Purpose() == PurposeSharedPages }

// GetFileID reads the FileID of a file. Result: *BytesResult, which is empty unless the file has data and this DataVersion.
type GetFileID struct {
	Ino         Ino
	DataVersion uint64
}

// Kind implements Op.
func (*GetFileID) Kind() OpKind { return KindGetFileID }

func (x *GetFileID) inodes() []Ino              { return []Ino{x.Ino} }
func (x *GetFileID) access() Access             { return ReadsInode }
func (x *GetFileID) minVersion() ClusterVersion { return GateFileIDs }

// Wire codes the fields in order.
func (x *GetFileID) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Ino)
	c.U64(&x.DataVersion)
}
