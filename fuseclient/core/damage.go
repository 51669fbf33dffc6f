package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// If a page of a database's index is lost, the next fault brings back an older version. SQLite would
// trust that version, and overwrite the commits that it lacks. Likewise, the index may list frames that
// the log has lost. So any loss damages the database: its running transactions fail, and no
// transaction starts until the index has been reset (SQLITE.md).

// onLoss is called before any request can see that data of a file is missing.
func (ds *databases) onLoss(ino meta.Ino, err error) {
	c, d := ds.c, ds.of(ino)
	if d == nil || d.lostErr != nil {
		return
	}
	if d.damage == nil && d.isSQLite() && d.inTransaction() { // with mmap_size, a transaction reads without requests
		c.inval.invalidate(c.inval.invalFile(nil, d.Main), nil)
	}
	d.damage, d.checked = err, false
	if !slices.Contains(ds.lost, d) {
		ds.lost = append(ds.lost, d)
	}
	for _, w := range d.waiters {
		c.answer(w.req, nil, err)
	}
	ds.onWanted(d) // the next turn resets the index
}

// failure returns why the database must not be used now, or nil. Only a mount that takes
// turns can reset SQLite's index. Any other damage lasts until the files are closed.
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
	return d != nil && d.Index == ino && d.isSQLite() && d.takesTurns()
}

// isDamaged reports whether a file is the index of a damaged database.
func (ds *databases) isDamaged(ino meta.Ino) bool {
	return slices.ContainsFunc(ds.lost, func(d *database) bool { return d.Index == ino && d.damage != nil })
}
