package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A lease that is recalled before it was of use costs more than it saves. A few sessions can take
// turns at an inode, and get much done in each time slice (rule S9). An inode whose recent users need
// more time slices than that is contended, and gets no leases that a change would have to recall (rule S4).

const (
	// maxTimeSlices is how many sessions may take turns at writing one inode. More of them would
	// wait too long for each other.
	maxTimeSlices = 4
	// readerTimeSlices is the number of time slices that all readers of a file's content count as. They need a lease,
	// and get none while two writers hand theirs to each other.
	readerTimeSlices = maxTimeSlices - 1
	// soleWriterRun is how many consecutive changes show that the other writers have stopped.
	soleWriterRun = 8
)

// contentionWindow is how long a session counts as a user of an inode: 2 s.
func (e *env) contentionWindow() Time { return e.cfg.TTL * 2 / 15 }

// promotionQuiet is how long no other session must have used a directory before one session
// may take it over: 1 s.
func (e *env) promotionQuiet() Time { return e.cfg.TTL / 15 }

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
	uses    int         // updates of this record, by which hotspots are ranked
	users   []inodeUser // the latest ones, oldest first

	lastWriter   meta.SessionID // the last session that changed it
	changes      int            // consecutive changes by that session
	lastChange   Time
	lastOtherUse Time           // by any session but lastWriter
	lastReader   meta.SessionID // the last such session that read its entries
}

// inodeUser is a writer, or with session 0 the readers of a file's content.
type inodeUser struct {
	session    meta.SessionID
	timeSlices int
	at         Time
}

// activity returns the record of an inode for an update, creating it if necessary.
func (c *contention) activity(ino meta.Ino) *inodeActivity {
	c.expireSome()
	a := c.inodes[ino]
	if a == nil {
		a = &inodeActivity{ino: ino, lastChange: -c.contentionWindow(), lastOtherUse: -c.promotionQuiet()}
		c.inodes[ino] = a
		c.queue = append(c.queue, a)
	}
	a.updated = c.now
	a.uses++
	return a
}

// expireSome checks two records for each one that may be added, which bounds their number.
func (c *contention) expireSome() {
	for i := 0; i < 2 && len(c.queue) > 0; i++ {
		a := c.queue[0]
		c.queue = c.queue[1:]
		if c.now-a.updated <= c.contentionWindow() {
			c.queue = append(c.queue, a)
		} else {
			delete(c.inodes, a.ino)
		}
	}
}

func (c *contention) addUser(ino meta.Ino, user inodeUser) {
	a, was := c.activity(ino), c.isContended(ino)
	a.users = slices.DeleteFunc(a.users, func(u inodeUser) bool { return u.session == user.session })
	a.users = append(slices.Delete(a.users, 0, max(0, len(a.users)-maxTimeSlices)), user)
	if !was && c.isContended(ino) {
		c.stats.Contended++
	}
}

// recordWriter notes that a session changes an inode, or recalls it in order to. A client that does
// not use time slices for the inode counts as maxTimeSlices, so it can share the inode with nobody.
func (c *contention) recordWriter(ino meta.Ino, isDir bool, se *session) {
	timeSlices := maxTimeSlices
	if se.sharesDirectories() || !isDir && se.usesTimeSlices() {
		timeSlices = 1
	}
	c.addUser(ino, inodeUser{se.ID, timeSlices, c.now})
}

// recordChange notes a synchronous change, or a logged one of a directory's entries.
func (c *contention) recordChange(ino meta.Ino, isDir bool, se *session) {
	if len(se.drive.sessions) < 2 {
		return
	}
	a := c.activity(ino)
	if a.changes > 0 && a.lastWriter != se.ID {
		a.changes, a.lastOtherUse = 0, c.now
	}
	a.lastWriter, a.lastChange = se.ID, c.now
	if a.changes++; a.changes >= soleWriterRun {
		a.users = slices.DeleteFunc(a.users, func(u inodeUser) bool { return u.session != 0 })
	}
	c.recordWriter(ino, isDir, se)
}

// recordDirRead notes that a session reads a directory.
func (c *contention) recordDirRead(dir meta.Ino, se *session) {
	if a := c.inodes[dir]; a != nil && a.lastWriter != se.ID {
		a.lastOtherUse, a.lastReader = c.now, se.ID
	}
}

// recordContentRead notes that a session reads a file which another one holds for writing. A
// writer reads in its own time slice.
func (c *contention) recordContentRead(ino meta.Ino, se *session) {
	isWriter := func(u inodeUser) bool { return u.session == se.ID && c.now-u.at <= c.contentionWindow() }
	if a := c.inodes[ino]; a != nil && !slices.ContainsFunc(a.users, isWriter) {
		c.addUser(ino, inodeUser{0, readerTimeSlices, c.now})
	}
}

// isContended reports whether the recent users of an inode cannot take turns at its lease.
func (c *contention) isContended(ino meta.Ino) bool {
	a, timeSlices := c.inodes[ino], 0
	if a == nil || c.breaks.grantContended {
		return false
	}
	for _, u := range a.users {
		if c.now-u.at <= c.contentionWindow() {
			timeSlices += u.timeSlices
		}
	}
	return timeSlices > maxTimeSlices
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
	return a != nil && a.lastWriter == se.ID && a.changes >= soleWriterRun &&
		c.now-a.lastOtherUse >= c.promotionQuiet()
}
