package core

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// With Config.Journal the core reports everything that a later client needs to
// continue the session (see Inherit). The adapter records the effects of each Step
// atomically, before it carries out any of them. LogGone, Send and OpGone
// belong to the journal as well.

// Recorded is Logged with the inodes that the record changes.
type Recorded struct {
	Logged
	Inos []meta.Ino
}

// BufferedWrite is data that was acknowledged to an application.
type BufferedWrite struct {
	Ino      meta.Ino
	Number   uint64 // increases within a file; writes with Aside are numbered separately
	Off      uint64
	Data     []byte
	Cred     meta.Cred
	KillPriv bool
	Aside    bool // a deferred write, which the servers execute: see deferWrite
}

// Buffered reports a write. Append is the request if it must not be executed twice, else 0.
type Buffered struct {
	Write  BufferedWrite
	Append ReqID
}

// Placed says that a file's writes up to number Through are not needed once the log
// is durable up to Seq.
type Placed struct {
	Ino     meta.Ino
	Through uint64
	Seq     uint64
	Aside   bool
}

// LocksHeld gives all advisory locks that the session holds on an inode.
type LocksHeld struct {
	Ino   meta.Ino
	Locks []meta.FileLock
}

// NamesCached says whether the kernel may be caching names of a leased directory.
type NamesCached struct {
	Dir    meta.Ino
	Cached bool
}

// Failures replaces the record of lost data.
type Failures struct {
	Count int        // see Client.Lost
	Inos  []meta.Ino // files with an error that is still to be reported
}

func (Buffered) effect()    {}
func (Placed) effect()      {}
func (LocksHeld) effect()   {}
func (NamesCached) effect() {}
func (Failures) effect()    {}

// journal collects what is reported at the end of a Step.
type journal struct {
	locks           []meta.Ino
	failuresChanged bool
	lastDeferred    uint64 // number of the last deferred write
}

func (c *Client) journalRecord(r *record) {
	logged := Logged{r.seq, meta.LogRecord{Now: r.timestamp, Op: r.op}}
	if c.cfg.Journal {
		c.emit(Recorded{logged, r.inos})
	} else {
		c.emit(logged)
	}
}

func (c *Client) journalWrite(w BufferedWrite, request ReqID) {
	if c.cfg.Journal {
		c.emit(Buffered{w, request})
	}
}

// journalPlaced emits Placed after unlogged data of a file was logged or
// dropped.
func (c *Client) journalPlaced(f *file) {
	through := f.journaled
	if f.loggedParts == len(f.parts) && f.dirty.bytes == 0 {
		through = f.seq
	} else if f.loggedParts > 0 && f.parts[f.loggedParts-1].endsGroup {
		through = f.parts[f.loggedParts-1].newest
	}
	if c.cfg.Journal && through > f.journaled {
		f.journaled = through
		c.emit(Placed{Ino: f.ino, Through: through, Seq: c.log.last})
	}
}

func (c *Client) journalLocks(ino meta.Ino) {
	if c.cfg.Journal && !slices.Contains(c.journal.locks, ino) {
		c.journal.locks = append(c.journal.locks, ino)
	}
}

func (c *Client) journalNames(n *node, cached bool) {
	if c.cfg.Journal && n.dir.journaled != cached {
		n.dir.journaled = cached
		c.emit(NamesCached{n.ino, cached})
	}
}

func (c *Client) flushJournal() {
	if !c.cfg.Journal {
		return
	}
	j := &c.journal
	for _, ino := range j.locks {
		c.emit(LocksHeld{ino, c.locks.table.OwnedOn(ino, 0)})
	}
	if j.failuresChanged {
		failures := Failures{Count: c.wb.losses.count}
		c.wb.files.Scan(func(ino meta.Ino, f *file) bool {
			if f.hasError() || c.databases.isDamaged(ino) {
				failures.Inos = append(failures.Inos, ino)
			}
			return true
		})
		c.emit(failures)
	}
	j.locks, j.failuresChanged = j.locks[:0], false
}

func (f *file) hasError() bool { return f.stickyErr != nil || f.pendingErr != nil || f.syncErr != nil }

var errInheritedLoss = errs.E("write", errs.IO, "buffered data was lost before the daemon was restarted", nil)
