package core

import (
	"slices"

	"agentdrive/fuseclient/internal/walindex"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// If a page of a database's index is lost, the next fault brings back an older version. SQLite would
// trust that version, and overwrite the commits that it lacks. Likewise, the index may list frames that
// the log has lost. So any loss damages the database: its running transactions fail, and no
// transaction starts until the index has been reset (SQLITE.md).

// onLoss is called before any request can see that data of a file is missing.
func (ds *databases) onLoss(f *file, err *errs.Error) {
	c, d := ds.c, ds.of(f.ino)
	isGuard := func(l meta.FileLock) bool { return l.Owner == MountLockOwner }
	if d == nil && slices.ContainsFunc(c.locks.table.OwnedOn(f.ino, 0), isGuard) { // another store's index, which the mount cannot reset
		f.stickyErr, f.mountLockLost = err, true
	}
	if d == nil || d.lostErr != nil {
		return
	}
	if d.damage == nil && d.isSQLite() && d.isBeingRead() {
		d.dropCachedData()
	}
	d.damage, d.checked = err, false
	if !slices.Contains(ds.lost, d) {
		ds.lost = append(ds.lost, d)
	}
	for _, w := range d.waiters {
		c.answer(w.req, nil, err)
	}
	if d.failure() != nil {
		d.abortReaders()
	}
	ds.onWanted(d) // the next database lease resets the index
}

// isBeingRead is inTransaction, also for a mount that does not use the database lease and so has ordinary locks.
func (d *database) isBeingRead() bool {
	return d.inTransaction() || d.holds(func(l meta.FileLock) bool {
		return !l.Flock && l.Start <= walindex.LastLock && l.End >= walindex.FirstLock
	})
}

// dropCachedData makes running transactions ask for the log and the main file, and thus fail.
// Until then, an older page of the index would lead them to wrong pages in the kernel's cache.
func (d *database) dropCachedData() {
	c := d.c
	d.dropping++
	c.inval.invalidate(c.inval.invalFile(c.inval.invalFile(nil, d.Main), d.Log), func() {
		for d.dropping--; d.dropping == 0 && len(d.faults) > 0; {
			if r := shift(&d.faults); !r.done {
				c.dispatch(r)
			}
		}
	})
}

// postponeFault reports whether a request must wait for dropCachedData.
func (d *database) postponeFault(r *request) bool {
	read, ok := r.args.(ReadFile)
	if !ok || d.dropping == 0 || read.Ino != d.Index || read.Direct {
		return false
	}
	d.faults = append(d.faults, r)
	return true
}

// abortReaders fails the open requests after which a process would trust the index.
func (d *database) abortReaders() {
	for _, r := range d.c.reqs.Values() {
		switch r.args.(type) {
		case *meta.SetLock, *meta.GetAttr, ReadFile:
			if r.then == nil && d.isUsedBy(r) {
				d.c.locks.cancelLock(r)
				d.c.abort(r, d.refusal(r))
			}
		}
	}
}

// failure returns why the database must not be used now, or nil. Only a mount that uses the
// database lease can reset SQLite's index. Any other damage lasts until the files are closed.
func (d *database) failure() error {
	switch {
	case d.lostErr != nil:
		return d.lostErr
	case !d.isSQLite(), d.inTransaction(), d.holdsGuard(meta.LockExcl):
		return d.damage
	}
	return nil
}

// isRebuilt reports whether a file is an index whose losses no application needs to hear of.
func (ds *databases) isRebuilt(ino meta.Ino) bool {
	d := ds.of(ino)
	return d != nil && d.Index == ino && d.isSQLite() && d.usesLease()
}

// isDamaged reports whether a file is the index of a damaged database.
func (ds *databases) isDamaged(ino meta.Ino) bool {
	return slices.ContainsFunc(ds.lost, func(d *database) bool { return d.Index == ino && d.damage != nil })
}
