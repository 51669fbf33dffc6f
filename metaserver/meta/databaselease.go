package meta

import "agentdrive/internal/wire"

// TurnLock is a database lease: its holder is the one mount that may run transactions on a SQLite database in WAL
// mode. index is the database's -shm file. Each database has another owner, because a mount that waits for one
// lease can still give up another, so that is no deadlock. It needs ClusterV6.
func TurnLock(index Ino, kind LockKind) FileLock {
	return reservedLock(PurposeDatabaseLease, index, MountLockOwner-uint64(index), kind)
}

// IsTurn reports whether x is a TurnLock.
func (x FileLock) IsTurn() bool { return x.Purpose() == PurposeDatabaseLease }

// TurnWanted tells the holder of a TurnLock that another mount waits for it. It may overtake the
// reply that grants the lock, and is not repeated on a new stream.
type TurnWanted struct{ Index Ino }

// FrameKind implements Frame.
func (*TurnWanted) FrameKind() FrameKind { return FrameTurnWanted }

// Wire codes the inode.
func (x *TurnWanted) Wire(c *wire.Coder) { wire.Uint(c, &x.Index) }
