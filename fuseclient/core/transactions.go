package core

import (
	"slices"

	"agentdrive/fuseclient/internal/walindex"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// A wait for the database lease ends with errs.WouldBlock after these times, and SQLite gives up 10 s later.
const (
	dbLeasePatience = Time(60e9)
	// nestedPatience is for a process that has a transaction on another database, and so may be in a deadlock.
	nestedPatience = Time(15e9)
)

// transactionWaiter is a request for a transaction lock.
type transactionWaiter struct {
	req    *request
	lock   meta.FileLock
	blocks bool // F_SETLKW
	nested bool
}

func (d *database) holds(match func(meta.FileLock) bool) bool {
	return slices.ContainsFunc(d.c.locks.table.OwnedOn(d.Index, 0), match)
}

func (d *database) usesLease() bool {
	if !d.isSQLite() {
		return d.isOpen()
	}
	return d.holdsGuard(meta.LockShared)
}

func (d *database) holdsGuard(kind meta.LockKind) bool {
	return d.holds(func(l meta.FileLock) bool { return l.Flock && l.Owner == MountLockOwner && l.Kind == kind })
}

// needsLease reports whether a lock in the mount's table keeps the database lease from moving.
func (d *database) needsLease(l meta.FileLock) bool {
	return isTransactionLock(l) || !d.isSQLite() && !l.IsReserved()
}

func (d *database) inTransaction() bool {
	return d.holds(d.needsLease) || slices.ContainsFunc(d.locking, func(r *request) bool { return !r.done })
}

func (d *database) hasTransactionOf(owner uint64) bool {
	return d.holds(func(l meta.FileLock) bool { return d.needsLease(l) && l.Owner == owner })
}

// beginsTransaction reports whether l is a read lock, other than one that a writer takes to restart the log.
func (d *database) beginsTransaction(l meta.FileLock) bool {
	return l.Kind == meta.LockShared && !d.holds(func(held meta.FileLock) bool {
		return isTransactionLock(held) && held.Owner == l.Owner && held.Kind == meta.LockExcl
	})
}

// setLock reports whether it has taken over a request. Closing the index unlocks all offsets the usual way.
func (d *database) setLock(r *request, x *meta.SetLock) bool {
	c, l := d.c, x.Lock
	c.databases.activate(d)
	switch {
	case !d.isSQLite():
		return d.setMappingLock(r, x)
	case l.Flock:
		d.wanted = d.wanted || l.Owner == MountLockOwner // the last connection is closing
	case l.Ino == d.Index && l.Start >= walindex.FirstLock && l.End <= walindex.LastLock:
		l = asTransactionLock(l)
		if l.Kind != meta.Unlocked {
			d.enqueue(r, l, x.Wait)
			return true
		}
		c.locks.set(l, false)
		d.noteUnlock()
		c.answer(r, &meta.EmptyResult{}, nil)
		return true
	case l.Ino == d.Main && l.Start <= walindex.SharedByte && walindex.SharedByte <= l.End:
		l = mainFileLock(l, d.Index)
		if l.Kind == meta.LockExcl && !x.Wait { // SQLite never blocks for it
			d.lockMain(r, x, l)
			return true
		}
		l.Kind = meta.Unlocked
		c.locks.set(l, false)
	}
	return false
}

// lockMain asks for the database lease only once it has the exclusive lock, which every connection tries when it closes.
func (d *database) lockMain(r *request, x *meta.SetLock, standIn meta.FileLock) {
	d.c.dispatch(d.c.newOwnRequest(x, func(a Answer) {
		if a.Err != nil || r.done {
			d.c.answer(r, nil, a.Err)
		} else {
			d.enqueue(r, standIn, false)
		}
	}))
}

func (d *database) enqueue(r *request, l meta.FileLock, blocks bool) {
	w := transactionWaiter{req: r, lock: l, blocks: blocks}
	if len(d.waiters) == 0 && d.admit(w) {
		return
	}
	w.nested = slices.ContainsFunc(d.c.databases.all(), func(o *database) bool { return o != d && o.hasTransactionOf(l.Owner) })
	d.waiters = append(d.waiters, w)
	d.c.databases.activate(d)
}

// admit reports whether a request no longer waits for the database lease.
func (d *database) admit(w transactionWaiter) bool {
	c := d.c
	if d.phase != dbLeaseHeld || !d.checked || !c.ses.leasesValid() || d.isDraining() && !d.hasTransactionOf(w.lock.Owner) {
		return false
	}
	d.usedAt = c.now
	if !d.isSQLite() {
		d.startLock(w.req)
		return true
	}
	// Another thread of the process has a transaction. It could not unlock while this call waits,
	// because SQLite holds a mutex. So the call fails, and SQLite repeats it.
	postponed := d.isDraining() && d.beginsTransaction(w.lock)
	if !postponed && c.locks.set(w.lock, false).Verdict == locks.Granted {
		c.answer(w.req, &meta.EmptyResult{}, nil)
	} else if !w.blocks {
		c.answer(w.req, nil, errs.E("lock.set", errs.WouldBlock, "", nil))
	}
	return w.req.done
}

func (d *database) deadlineOf(w transactionWaiter) Time {
	switch {
	case d.contested:
		return d.requestedAt + mappingPatience
	case w.nested:
		return d.requestedAt + nestedPatience
	}
	return d.requestedAt + dbLeasePatience
}

// answerWaiters also ends waits for another mount. SQLite repeats a lock that has failed, so
// a process that was interrupted does not wait again.
func (d *database) answerWaiters() {
	d.waiters = slices.DeleteFunc(d.waiters, func(w transactionWaiter) bool {
		switch {
		case d.phase != dbLeaseRequested || w.blocks || !d.isSQLite() && !d.contested:
		case w.req.done:
			d.interrupted = append(d.interrupted, w.lock.Owner)
		case d.c.now >= d.deadlineOf(w), slices.Contains(d.interrupted, w.lock.Owner):
			d.c.answer(w.req, nil, errs.E("lock.set", errs.WouldBlock, "another mount has a transaction", nil))
		}
		return w.req.done || d.admit(w)
	})
}
