package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A program that locks a file which it has mapped for shared writing may coordinate its processes through that
// memory, which is coherent only within one mount. So the file counts as a database that consists of only
// an index. Every lock on the file needs the database lease, and the mount keeps that lease while any lock is held.

// GuardMapping precedes each lock of such a file. Answer: *meta.EmptyResult.
type GuardMapping struct{ Ino meta.Ino }

// mappingPatience is how long a request that does not block waits for another mount to give up the database lease.
const mappingPatience = Time(1e9)

func (d *database) isSQLite() bool { return d.Main != d.Index }

func (ds *databases) guardMapping(g GuardMapping) {
	if ds.of(g.Ino) == nil && ds.c.prefetch.version >= meta.GateDatabaseLeases && ds.c.cfg.Open.Capability.Mode == meta.ReadWrite {
		ds.open(Database{Main: g.Ino, Log: g.Ino, Index: g.Ino})
	}
}

// setMappingLock reports whether it has taken over a request.
func (d *database) setMappingLock(r *request, x *meta.SetLock) bool {
	switch {
	case x.Lock.IsReserved():
		return false
	case x.Lock.Kind == meta.Unlocked:
		d.noteUnlock()
		return false
	}
	d.enqueue(r, x.Lock, x.Wait)
	return true
}

// startLock lets a request that has the database lease compete with the file's other locks.
func (d *database) startLock(r *request) {
	d.locking = append(slices.DeleteFunc(d.locking, func(o *request) bool { return o.done }), r)
	d.c.locks.setLock(r, r.args.(*meta.SetLock))
}

// onContested queues for a database lease that another mount has. Only that wait counts against mappingPatience, so
// that slow servers do not make a lock fail.
func (d *database) onContested() {
	d.contested, d.requestedAt = true, d.c.now
	d.askForLease(true)
}

// returnIdleLeases gives up the database leases that no lock needs, which writes their pages back. It reports whether none is left.
func (ds *databases) returnIdleLeases() (done bool) {
	done = true
	for _, d := range ds.all() {
		if !d.isSQLite() && !d.inTransaction() && len(d.waiters) == 0 && d.phase != dbLeaseFree {
			ds.onWanted(d)
			done = false
		}
	}
	return done
}

// dropIdleLease reports whether the end of the session harms nobody, because no program holds a lock.
// Pages that are still dirty would overwrite the next holder's stores, so their writeback fails.
func (d *database) dropIdleLease(err error) bool {
	if d.isSQLite() || d.inTransaction() || d.phase != dbLeaseFree && (d.phase != dbLeaseHeld || d.isWritingBack()) {
		return false
	}
	if d.phase == dbLeaseHeld {
		d.staleErr = err
		d.c.inval.invalidate([]Inval{{Ino: d.Index, Drain: true}}, func() { d.staleErr = nil })
	}
	d.c.locks.set(meta.TurnLock(d.Index, meta.Unlocked), false)
	d.dbLease = dbLease{waiters: d.waiters}
	return true
}

func (d *database) isWritingBack() bool {
	f, ok := d.c.wb.files.Get(d.Index)
	return ok && f.hasDeferredWrites() || slices.ContainsFunc(d.c.reqs.Values(), func(r *request) bool {
		w, ok := r.args.(WriteFile)
		return ok && w.Writeback && w.Ino == d.Index
	})
}
