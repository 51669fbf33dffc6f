package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A lease that keeps moving between sessions costs more than it saves. So inodes that
// several sessions use at once get fewer leases for a while (rule S4), and a directory that
// only one session uses again is handed over to it (rule S7). Sessions that use time slices
// get much work done between two recalls, so a few of them do not count (rule S9).

const (
	promoteAfterChanges = 8 // consecutive changes of a directory by one session
	maxWriteRecalls     = 4 // recalls of an inode's write lease within contentionWindow

	// maxSlicingWriters is how many sessions may take turns at writing one inode. More of
	// them would wait too long for each other.
	maxSlicingWriters = 4
)

// contentionWindow is how close the changes of two sessions must be to conflict: 2 s.
func (e *env) contentionWindow() Time { return e.cfg.TTL * 2 / 15 }

// contentionPenalty is how long leases are withheld after a conflict: 30 s.
func (e *env) contentionPenalty() Time { return e.cfg.TTL * 2 }

// crowdPenalty replaces contentionPenalty for sessions that use time slices, because it costs
// them little to try again: 2 s.
func (e *env) crowdPenalty() Time { return e.contentionWindow() }

// promotionQuiet is how long no other session must have used a directory before one session
// may take it over: 1 s.
func (e *env) promotionQuiet() Time { return e.cfg.TTL / 15 }

// writerWindow is how long a session counts as a writer after it asked for the lease: 250 ms.
func (e *env) writerWindow() Time { return e.cfg.TTL / 60 }

// contention tracks the recent use of a drive's inodes.
type contention struct {
	*env
	inodes map[meta.Ino]*inodeActivity
	queue  []*inodeActivity // the same records, in the order in which they are checked for expiry
}

// inodeActivity is the recent use of one inode.
type inodeActivity struct {
	ino     meta.Ino
	updated Time

	// For a directory.
	lastWriter       meta.SessionID // the last session that changed its entries
	changes          int            // consecutive changes by that session
	lastChange       Time
	lastWriterShares bool           // see session.sharesDirectories
	lastOtherUse     Time           // by any session but lastWriter
	lastReader       meta.SessionID // the last such session that read it
	noLeasesUntil    Time

	writeRecalls      [maxWriteRecalls]Time // the latest recalls of a write lease, oldest first
	noWriteLeaseUntil Time

	writers []recentWriter // that took the write lease from another session, oldest first
}

type recentWriter struct {
	session meta.SessionID
	at      Time
}

// activity returns the record of an inode for an update, creating it if necessary.
func (c *contention) activity(ino meta.Ino) *inodeActivity {
	c.expireSome()
	a := c.inodes[ino]
	if a == nil {
		a = &inodeActivity{ino: ino, lastChange: -c.contentionWindow(), lastOtherUse: -c.promotionQuiet()}
		for i := range a.writeRecalls {
			a.writeRecalls[i] = -2*c.contentionWindow() - 1
		}
		c.inodes[ino] = a
		c.queue = append(c.queue, a)
	}
	a.updated = c.now
	return a
}

// expireSome checks two records for each one that may be added, which bounds their number.
func (c *contention) expireSome() {
	for i := 0; i < 2 && len(c.queue) > 0; i++ {
		a := c.queue[0]
		switch age := c.now - a.updated; {
		case age <= c.contentionWindow():
			return
		case age <= c.contentionPenalty()+c.contentionWindow():
			c.queue = append(c.queue[1:], a)
		default:
			c.queue = c.queue[1:]
			delete(c.inodes, a.ino)
		}
	}
}

// recordDirChange notes that a session changes the entries of a directory.
func (c *contention) recordDirChange(dir meta.Ino, se *session) {
	if len(se.drive.sessions) < 2 {
		return
	}
	a := c.activity(dir)
	if a.changes > 0 && a.lastWriter != se.ID {
		bothShare := a.lastWriterShares && se.sharesDirectories()
		if c.now-a.lastChange <= c.contentionWindow() && !bothShare {
			c.penalize(&a.noLeasesUntil, c.contentionPenalty())
		}
		a.changes, a.lastOtherUse = 0, c.now
	}
	a.lastWriter, a.lastChange, a.lastWriterShares = se.ID, c.now, se.sharesDirectories()
	a.changes++
}

// recordDirRead notes that a session reads a directory.
func (c *contention) recordDirRead(dir meta.Ino, se *session) {
	if a := c.inodes[dir]; a != nil && a.lastWriter != se.ID {
		a.lastOtherUse, a.lastReader = c.now, se.ID
	}
}

// recordWriteRecall notes that a write lease is recalled for another session.
func (c *contention) recordWriteRecall(ino meta.Ino) {
	a := c.activity(ino)
	copy(a.writeRecalls[:], a.writeRecalls[1:])
	a.writeRecalls[maxWriteRecalls-1] = c.now
	if c.now-a.writeRecalls[0] <= c.contentionWindow() {
		c.penalize(&a.noWriteLeaseUntil, c.contentionPenalty())
	}
}

// recordWriter notes that a session recalls an inode in order to write it.
func (c *contention) recordWriter(ino meta.Ino, isDir bool, se *session) {
	a := c.activity(ino)
	a.writers = slices.DeleteFunc(a.writers, func(w recentWriter) bool {
		return w.session == se.ID || c.now-w.at > c.writerWindow()
	})
	a.writers = append(a.writers[max(0, len(a.writers)-maxSlicingWriters):], recentWriter{se.ID, c.now})
	switch {
	case len(a.writers) <= maxSlicingWriters:
	case isDir:
		c.penalize(&a.noLeasesUntil, c.crowdPenalty())
	default:
		c.penalize(&a.noWriteLeaseUntil, c.crowdPenalty())
	}
}

// recordSynchronousChange keeps withholding the leases of an inode while many sessions change it.
func (c *contention) recordSynchronousChange(ino meta.Ino, se *session) {
	if c.deniesWriteLease(ino) && se.usesTimeSlices() {
		c.recordWriter(ino, c.deniesLeases(ino), se)
	}
}

// recordContentRead notes that a session reads a file which another one holds for writing.
// The reader needs a lease, and gets none while two writers hand theirs to each other.
func (c *contention) recordContentRead(ino meta.Ino, se *session) {
	a, others := c.inodes[ino], 0
	if a == nil {
		return
	}
	for _, w := range a.writers {
		if w.session != se.ID && c.now-w.at <= c.writerWindow() {
			others++
		}
	}
	if others > 1 {
		c.penalize(&c.activity(ino).noWriteLeaseUntil, c.crowdPenalty())
	}
}

func (c *contention) penalize(until *Time, duration Time) {
	if *until <= c.now {
		c.stats.Contended++
	}
	*until = max(*until, c.now+duration)
}

// isIdle reports whether the entries of a directory have not changed lately. A reader of an
// idle directory takes leases on it and its entries away from the writer. A reader of a
// busy one only makes the writer flush.
func (c *contention) isIdle(dir meta.Ino) bool {
	a := c.inodes[dir]
	return a == nil || c.now-a.lastChange > c.contentionWindow()
}

// unusedByOthers reports whether a directory is idle and no other session has read it
// lately, so that se may recall all leases on it to get the write lease.
func (c *contention) unusedByOthers(dir meta.Ino, se *session) bool {
	a := c.inodes[dir]
	return a == nil || c.isIdle(dir) && (a.lastReader == se.ID || c.now-a.lastOtherUse >= c.promotionQuiet())
}

// shouldPromote reports whether se is so clearly the only user of a directory that the
// other holders should drain their leases (rule S7).
func (c *contention) shouldPromote(dir meta.Ino, se *session) bool {
	a := c.inodes[dir]
	return a != nil && a.lastWriter == se.ID && a.changes >= promoteAfterChanges &&
		c.now-a.lastOtherUse >= c.promotionQuiet()
}

// deniesLeases reports whether a directory may not be leased at all.
func (c *contention) deniesLeases(dir meta.Ino) bool {
	a := c.inodes[dir]
	return a != nil && c.now < a.noLeasesUntil && !c.breaks.grantContended
}

// deniesWriteLease reports whether an inode may not be leased for writing.
func (c *contention) deniesWriteLease(ino meta.Ino) bool {
	a := c.inodes[ino]
	return a != nil && c.now < max(a.noWriteLeaseUntil, a.noLeasesUntil) && !c.breaks.grantContended
}
