package core

import "agentdrive/metaserver/meta"

// This file has the forms in which release 0.6 stores the state of a shared SQLite database. Its mounts
// use the same databases, and its daemons the same journals, so these forms cannot change.

// markerOf returns the clean-handover marker of an index that agrees with its log. A change of either file invalidates the marker.
func markerOf(index, log meta.Attr) int64 {
	return int64((log.DataVersion<<30 + index.DataVersion + uint64(log.Ino)) % (1 << 60))
}

// setMarker returns the operation that stores the marker, which is the index's access time.
func setMarker(index, log meta.Attr) *meta.SetAttr {
	return &meta.SetAttr{Ino: index.Ino, Set: meta.SetAtime, Atime: markerOf(index, log)}
}

func hasMarker(index, log meta.Attr) bool { return index.Atime == markerOf(index, log) }

// Only the mount that has a database lease has transaction locks on its index, so the servers
// never hear of them. They are in the mount's table, and thus in its journal, at a higher offset.
const transactionOffset = meta.ExecLockByte + 1024

// asTransactionLock converts an application's lock on an index.
func asTransactionLock(l meta.FileLock) meta.FileLock {
	l.Start, l.End = l.Start+transactionOffset, l.End+transactionOffset
	return l
}

// mainFileLock returns the transaction lock that stands for the exclusive lock l of the main file.
func mainFileLock(l meta.FileLock, index meta.Ino) meta.FileLock {
	l.Ino, l.Start, l.End = index, transactionOffset, transactionOffset
	return l
}

func isTransactionLock(l meta.FileLock) bool { return l.Start >= transactionOffset }

// asRequested undoes asTransactionLock.
func asRequested(l meta.FileLock) meta.FileLock {
	if isTransactionLock(l) {
		l.Start, l.End = l.Start-transactionOffset, l.End-transactionOffset
	}
	return l
}
