//go:build linux

package kernel

import (
	"math"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// lockOwner identifies an owner of locks on a file by the kernel's number for
// it: a process (fcntl) or an open file (flock, F_OFD_SETLK).
type lockOwner struct {
	ino   meta.Ino
	flock bool
	owner uint64
}

// lockOwners tracks the owners that may hold locks, with the handle that each
// used last. A close releases their locks, and needs no Backend call for any
// other owner.
type lockOwners struct {
	mu     sync.Mutex // guards the maps; leaf
	handle map[lockOwner]uint64
	byFile map[uint64]map[lockOwner]struct{} // the reverse of handle
}

func (o *lockOwners) add(k lockOwner, fh uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.handle == nil {
		o.handle, o.byFile = map[lockOwner]uint64{}, map[uint64]map[lockOwner]struct{}{}
	}
	o.removeLocked(k)
	o.handle[k] = fh
	if o.byFile[fh] == nil {
		o.byFile[fh] = map[lockOwner]struct{}{}
	}
	o.byFile[fh][k] = struct{}{}
}

func (o *lockOwners) removeLocked(k lockOwner) bool {
	fh, ok := o.handle[k]
	if !ok {
		return false
	}
	delete(o.handle, k)
	delete(o.byFile[fh], k)
	if len(o.byFile[fh]) == 0 {
		delete(o.byFile, fh)
	}
	return true
}

// remove removes k and reports whether it was there.
func (o *lockOwners) remove(k lockOwner) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.removeLocked(k)
}

// ofHandle returns the owners whose last request used this handle.
func (o *lockOwners) ofHandle(fh uint64) (all []lockOwner) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for k := range o.byFile[fh] {
		all = append(all, k)
	}
	return all
}

func (o *lockOwners) has(k lockOwner) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	_, ok := o.handle[k]
	return ok
}

func (c *conn) addLockOwner(k lockOwner, fh uint64) {
	c.locks.add(k, fh)
	c.saved.put(k.key(), fh)
}

// empty reports whether no owner can hold a lock.
func (o *lockOwners) empty() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.handle) == 0
}

// lockOf translates a request. Both ends of the range are inclusive, and the
// kernel's largest offset means the end of the file.
func (f *fileSystem) lockOf(in *fuse.LkIn) (meta.FileLock, error) {
	l := meta.FileLock{
		Ino: f.ino(in.NodeId), Flock: in.LkFlags&fuse.LK_FLOCK != 0, Owner: in.Owner,
		Start: in.Lk.Start, End: in.Lk.End, PID: in.Lk.Pid,
	}
	if l.Flock {
		l.Start, l.End = 0, meta.LockEOF
	}
	// The mount's own locks lie beyond the kernel's offsets. An unlock covers those too, because release 0.6 locked that far.
	if l.End >= math.MaxInt64 && in.Lk.Typ == syscall.F_UNLCK {
		l.End = meta.LockEOF
	}
	switch in.Lk.Typ {
	case syscall.F_RDLCK:
		l.Kind = meta.LockShared
	case syscall.F_WRLCK:
		l.Kind = meta.LockExcl
	case syscall.F_UNLCK:
		l.Kind = meta.Unlocked
	default:
		return l, errs.E("kernel.lock", errs.Invalid, "no such kind of lock", nil)
	}
	if l.Start > l.End {
		return l, errs.E("kernel.lock", errs.Invalid, "lock ends before it begins", nil)
	}
	return l, nil
}

// GetLk implements fuse.RawFileSystem: F_GETLK.
func (f *fileSystem) GetLk(_ <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	l, err := f.lockOf(in)
	if err != nil {
		return status(err)
	}
	switch err := f.guardDatabase(in, l, false); {
	case errs.Is(err, errs.WouldBlock):
		out.Lk = fuse.FileLock{Start: l.Start, End: l.End, Typ: syscall.F_WRLCK}
		return fuse.OK
	case err != nil:
		return status(err)
	}
	r, _, err := do[*meta.LockResult](f, &in.InHeader, &meta.GetLock{Lock: l})
	if err != nil {
		return status(err)
	}
	if r.Lock.IsReserved() {
		out.Lk = fuse.FileLock{Typ: syscall.F_UNLCK}
		return fuse.OK
	}
	out.Lk = fuse.FileLock{
		Start: r.Lock.Start, End: min(r.Lock.End, math.MaxInt64), Typ: syscall.F_UNLCK, Pid: r.Lock.PID,
	}
	switch r.Lock.Kind {
	case meta.LockShared:
		out.Lk.Typ = syscall.F_RDLCK
	case meta.LockExcl:
		out.Lk.Typ = syscall.F_WRLCK
	}
	return fuse.OK
}

// SetLk implements fuse.RawFileSystem: a non-blocking lock, or an unlock.
func (f *fileSystem) SetLk(_ <-chan struct{}, in *fuse.LkIn) fuse.Status { return f.setLock(in, false) }

// SetLkw implements fuse.RawFileSystem: a blocking lock. If it is interrupted
// it fails with EINTR, unless the lock was granted meanwhile.
func (f *fileSystem) SetLkw(_ <-chan struct{}, in *fuse.LkIn) fuse.Status { return f.setLock(in, true) }

func (f *fileSystem) setLock(in *fuse.LkIn, wait bool) fuse.Status {
	l, err := f.lockOf(in)
	if err != nil {
		return status(err)
	}
	if err := f.guardDatabase(in, l, wait); err != nil {
		return status(err)
	}
	f.guardMapping(in, l)
	if l.Kind != meta.Unlocked {
		// Register the owner first, so that a lock granted to an abandoned
		// request is still released when the file is closed.
		f.conn.addLockOwner(lockOwner{l.Ino, l.Flock, l.Owner}, in.Fh)
	}
	_, _, err = do[*meta.EmptyResult](f, &in.InHeader, &meta.SetLock{Lock: l, Wait: wait})
	if err == nil && f.unlocksDatabase(in.NodeId, l) {
		err = f.releaseGuard(&in.InHeader, in.Fh)
	}
	return status(err)
}

// unlockAll releases an owner's locks on a file. The kernel drops its own
// record of them regardless of the outcome.
func (f *fileSystem) unlockAll(h *fuse.InHeader, fh uint64, k lockOwner) error {
	if !f.conn.locks.remove(k) {
		return nil
	}
	_, _, err := do[*meta.EmptyResult](f, h, &meta.SetLock{Lock: meta.FileLock{
		Ino: k.ino, Flock: k.flock, Owner: k.owner, Kind: meta.Unlocked, End: meta.LockEOF,
	}})
	if errs.Is(err, errs.Interrupted) {
		f.conn.locks.add(k, fh) // the next close tries again
	} else if !f.conn.locks.has(k) {
		f.conn.saved.remove(k.key())
	}
	return err
}

// unlockFile releases the locks of an open file at its RELEASE. The kernel
// announces flock(2) locks there but not F_OFD_SETLK locks. Process locks are
// gone by then, because every process has closed the file.
func (f *fileSystem) unlockFile(h *fuse.InHeader, fh uint64) {
	for _, k := range f.conn.locks.ofHandle(fh) {
		if err := f.unlockAll(h, fh, k); err != nil {
			f.conn.log.Warn("fuse: a lock of a closed file was not released", "inode", uint64(k.ino), "err", err)
		}
	}
	if err := f.releaseGuard(h, fh); err != nil {
		f.conn.log.Warn("fuse: a closed database was not released for other mounts", "inode", h.NodeId, "err", err)
	}
}
