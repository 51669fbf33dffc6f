package meta

import "agentdrive/internal/wire"

// LockPurpose tells the locks that mounts take for themselves from those of applications.
type LockPurpose uint8

// The purposes of locks.
const (
	PurposeApplication   LockPurpose = 0 // fcntl(2) or flock(2)
	PurposeProgram       LockPurpose = 1 // see ProgramLock
	PurposeSharedPages   LockPurpose = 2 // see SharedPagesLock
	PurposeDatabaseLease LockPurpose = 3 // see TurnLock
	PurposeDatabaseGuard LockPurpose = 4 // a flock of MountLockOwner, or a DatabaseGuardLock
)

// MaxLockOffset is the largest offset of fcntl(2).
const MaxLockOffset = uint64(1)<<63 - 1

// ProgramLock is held, shared, while a mount runs a file as a program. The owner is the file's handle.
func ProgramLock(ino Ino, owner uint64, kind LockKind) FileLock {
	return reservedLock(PurposeProgram, ino, owner, kind)
}

// DatabaseGuardLock reserves a database for a mount if the database's program uses flock(2) itself.
func DatabaseGuardLock(ino Ino, kind LockKind) FileLock {
	return reservedLock(PurposeDatabaseGuard, ino, MountLockOwner, kind)
}

func reservedLock(p LockPurpose, ino Ino, owner uint64, kind LockKind) FileLock {
	return FileLock{Ino: ino, Owner: owner, Kind: kind, Start: p.reservedByte(), End: p.reservedByte()}
}

// IsReserved reports whether the lock's range is out of the reach of applications.
func (x FileLock) IsReserved() bool { return x.Start > MaxLockOffset }

// MarksBusy reports whether the lock makes other mounts' writes fail with ETXTBSY.
func (x FileLock) MarksBusy() bool {
	return x.Purpose() == PurposeProgram || x.Purpose() == PurposeSharedPages
}

// reservedFor returns the purpose of a reservedLock, and PurposeApplication for any other lock.
func (x *FileLock) reservedFor() LockPurpose {
	if p := x.Purpose(); x.IsReserved() && x.Start == p.reservedByte() && x.End == x.Start {
		return p
	}
	return PurposeApplication
}

// wirePurposeOrRange codes the purpose of a reservedLock, and the range of any other lock.
func (x *FileLock) wirePurposeOrRange(c *wire.Coder) {
	p := x.reservedFor()
	wire.Uint(c, &p)
	if p == PurposeApplication {
		x.wireRange(c)
	} else if c.Decoding() {
		x.Start, x.End = p.reservedByte(), p.reservedByte()
	}
	if c.Decoding() && c.Err() == nil && p != x.reservedFor() {
		c.Fail("lock of purpose %d on [%d, %d]", p, x.Start, x.End)
	}
}
