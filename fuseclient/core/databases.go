package core

import (
	"slices"

	"github.com/tidwall/btree"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Database reports that a process is opening a SQLite database in WAL mode. The adapter then takes a
// flock on Index for MountLockOwner. While that lock is shared, the mount shares the database lease with others (SQLITE.md).
type Database struct {
	Dir, Main, Log, Index meta.Ino
	LogName, IndexName    uint64 // see meta.NameCookie
}

func (Database) event() {}

func (d *Database) files() []meta.Ino { return []meta.Ino{d.Main, d.Log, d.Index} }

// CanTakeTurns reports whether the mount may share a Database. It must be able to repair the index.
func (c *Client) CanTakeTurns() bool {
	return c.prefetch.version >= meta.GateDatabaseLeases && c.cfg.Open.Capability.Mode == meta.ReadWrite && !c.cfg.Strict && !c.cfg.NoLeases
}

// databases are those that this mount has open.
type databases struct {
	c      *Client
	byFile btree.Map[meta.Ino, *database]
	active []*database // those whose lease is awaited, wanted or moving
	lost   []*database // those that are fenced, or have been damaged
}

type database struct {
	Database
	c *Client
	dbLease
	lostErr error // it was in use when a session ended
	damage  error // the last loss of its data, until the index is reset

	dropping int        // see dropCachedData
	faults   []*request // on the index, which wait for that
	staleErr error      // see dropIdleLease
}

func (ds *databases) of(ino meta.Ino) *database {
	d, _ := ds.byFile.Get(ino)
	return d
}

// all returns each database once.
func (ds *databases) all() (list []*database) {
	ds.byFile.Scan(func(ino meta.Ino, d *database) bool {
		if ino == d.Index {
			list = append(list, d)
		}
		return true
	})
	return list
}

func (ds *databases) open(files Database) *database {
	d, previous := ds.of(files.Index), ds.of(files.Main)
	if d == nil {
		d = &database{c: ds.c}
	}
	ds.unlist(d)
	d.Database = files
	for _, ino := range d.files() {
		ds.byFile.Set(ino, d)
	}
	ds.forgetIfClosed(previous)
	for _, ino := range []meta.Ino{d.Main, d.Index} { // the connection may have lost its locks already
		if f, ok := ds.c.wb.files.Get(ino); ok && f.stickyErr != nil && d.lostErr == nil && !d.holds(meta.FileLock.IsTurn) {
			ds.fence(d, f.stickyErr)
		}
	}
	return d
}

func (ds *databases) unlist(d *database) {
	for _, ino := range d.files() {
		if ds.of(ino) == d {
			ds.byFile.Delete(ino)
		}
	}
}

func (d *database) isOpen() bool {
	return slices.ContainsFunc(d.files(), func(ino meta.Ino) bool {
		f, ok := d.c.wb.files.Get(ino)
		return ok && f.handles > 0 && d.c.databases.of(ino) == d
	})
}

func (ds *databases) onFileClosed(ino meta.Ino) {
	if d := ds.of(ino); d != nil && !d.isOpen() {
		ds.onWanted(d)
		ds.forgetIfClosed(d)
	}
}

// forgetIfClosed accepts nil.
func (ds *databases) forgetIfClosed(d *database) {
	if d != nil && d.phase == dbLeaseFree && !d.isOpen() {
		ds.unlist(d)
		ds.lost = slices.DeleteFunc(ds.lost, func(o *database) bool { return o == d })
	}
}

// inherit continues a database lease only if a transaction shows that the previous client had checked the index.
func (ds *databases) inherit(inodes []KernelInode) {
	for _, k := range inodes {
		if k.Database != nil {
			ds.open(*k.Database)
		}
	}
	for _, l := range ds.c.locks.table.Owned(0) {
		if !l.IsTurn() {
			continue
		}
		d := ds.of(l.Ino)
		if d == nil { // a locked mapping, or a closed database that the previous client was still publishing
			d = ds.open(Database{Main: l.Ino, Log: l.Ino, Index: l.Ino})
		}
		d.phase, d.checked = dbLeaseHeld, d.inTransaction()
		if f, ok := ds.c.wb.files.Get(d.Index); ok && f.stickyErr != nil {
			ds.onLoss(f, f.stickyErr)
		}
	}
}

// intercept reports whether it has taken over a request.
func (ds *databases) intercept(r *request) bool {
	for _, d := range ds.lost {
		if d.failure() != nil && d.isUsedBy(r) {
			ds.c.answer(r, nil, d.refusal(r))
			return true
		}
		if d.postponeFault(r) {
			return true
		}
	}
	if w, ok := r.args.(WriteFile); ok && w.Writeback {
		if d := ds.of(w.Ino); d != nil && d.staleErr != nil {
			ds.c.answer(r, nil, d.staleErr)
			return true
		}
	}
	x, ok := r.args.(*meta.SetLock)
	if !ok || r.then != nil {
		return false
	}
	d := ds.of(x.Lock.Ino)
	return d != nil && d.usesLease() && d.setLock(r, x)
}

// isUsedBy reports whether a request could damage the database, or show a transaction wrong data. A
// connection reads the index before it locks, and an error there would be a SIGBUS.
func (d *database) isUsedBy(r *request) bool {
	switch o := r.args.(type) {
	case ReadFile:
		return o.Ino != d.Index && (o.Ino == d.Main || o.Ino == d.Log)
	case *meta.GetAttr: // a read beyond the end of a file sends no other request
		return d.damage != nil && o.Ino != d.Index && (o.Ino == d.Main || o.Ino == d.Log) && d.isBeingRead()
	case WriteFile:
		return slices.Contains(d.files(), o.Ino)
	case Fsync:
		return slices.Contains(d.files(), o.Ino)
	case *meta.SetAttr:
		return slices.Contains(d.files(), o.Ino)
	case *meta.SetLock:
		return slices.Contains(d.files(), o.Lock.Ino) && o.Lock.Kind != meta.Unlocked
	case *meta.Unlink: // as the last connection does
		return o.Parent == d.Dir && slices.Contains([]uint64{d.LogName, d.IndexName}, meta.NameCookie(o.Name))
	}
	return false
}

// refusal is the error of a request after a failure. SQLite reports EIO from a read as
// "database disk image is malformed", and applications delete such a database.
func (d *database) refusal(r *request) error {
	switch r.args.(type) {
	case ReadFile, *meta.GetAttr:
		return errs.E("read", errs.Stale, "the database has lost its session or data", d.failure())
	}
	return d.failure()
}

// onSessionLost runs before the session's locks are dropped.
func (ds *databases) onSessionLost(err error) {
	for _, d := range ds.all() {
		if d.lostErr == nil && !d.dropIdleLease(err) {
			ds.fence(d, err)
		}
	}
}

// fence fails all use of a database until its files are closed. Nothing of it continues in the next session.
func (ds *databases) fence(d *database, err error) {
	c, step := ds.c, d.step
	d.lostErr, d.dbLease, ds.lost = err, dbLease{}, append(ds.lost, d)
	for _, r := range c.reqs.Values() {
		if r == step || d.isUsedBy(r) {
			c.locks.cancelLock(r)
			c.abort(r, d.refusal(r))
		}
	}
	for _, ino := range d.files() {
		if f, ok := c.wb.files.Get(ino); ok {
			c.wb.dropDeferredWrites(f, err)
		}
	}
	ds.forgetIfClosed(d)
}

// onWanted accepts nil.
func (ds *databases) onWanted(d *database) {
	if d != nil && d.phase != dbLeaseFree {
		d.wanted = true
		ds.activate(d)
	}
}

// streamUp gives up all database leases, because a meta.TurnWanted may have been lost.
func (ds *databases) streamUp() {
	for _, d := range ds.all() {
		ds.onWanted(d)
	}
}

func (ds *databases) activate(d *database) {
	if !slices.Contains(ds.active, d) {
		ds.active = append(ds.active, d)
	}
}

func (ds *databases) advance() {
	ds.active = slices.DeleteFunc(ds.active, func(d *database) bool {
		d.advance()
		ds.forgetIfClosed(d)
		return d.isAtRest()
	})
}

func (ds *databases) timers(want func(Time)) {
	for _, d := range ds.active {
		d.timers(func(t Time) {
			if t > ds.c.now {
				want(t)
			}
		})
	}
}
