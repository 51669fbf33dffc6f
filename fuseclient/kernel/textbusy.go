//go:build linux

package kernel

import (
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/metaserver/meta"
)

// A kernel refuses writes to a program that it is running, but does not know
// about other mounts. So execve takes a meta.ProgramLock, which
// ends with its handle, and opening an executable file for writing tests that
// lock.

const (
	openExec = 0x20 // __FMODE_EXEC in the flags of OPEN
	// exitWait covers the delay between a program's exit and its RELEASE.
	exitWait = time.Second
)

// markRunning takes the lock when a program is opened for execution. If that
// fails, the program runs unprotected.
func (f *fileSystem) markRunning(in *fuse.OpenIn, fh uint64) {
	if !f.locks || in.Flags&openExec == 0 {
		return
	}
	l := meta.ProgramLock(f.ino(in.NodeId), fh, meta.LockShared)
	f.conn.addLockOwner(lockOwner{l.Ino, false, l.Owner}, fh)
	_, _, _ = do[*meta.EmptyResult](f, &in.InHeader, &meta.SetLock{Lock: l})
}

// checkNotRunning is called before the request's inode is opened for writing or
// truncated. It returns ETXTBSY if another mount runs the file.
func (f *fileSystem) checkNotRunning(h *fuse.InHeader) fuse.Status {
	if !f.locks || f.conn.nodes.get(h.NodeId).view.access.mode&0o111 == 0 {
		return fuse.OK
	}
	for start := time.Now(); ; time.Sleep(guardPoll) {
		r, _, err := do[*meta.LockResult](f, h, &meta.GetLock{Lock: meta.ProgramLock(f.ino(h.NodeId), 0, meta.LockExcl)})
		switch {
		case err != nil:
			return status(err)
		case r.Lock.Kind == meta.Unlocked || !r.Lock.MarksBusy():
			return fuse.OK
		case time.Since(start) >= exitWait:
			return fuse.Status(syscall.ETXTBSY)
		}
		f.conn.sequencer.markUnanswered(f.conn.call(h.Unique)) // invalidations must not wait for this reply
	}
}
