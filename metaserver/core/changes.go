package core

import "agentdrive/metaserver/meta"

// changeLog tells whether the result of a state read may be stale by the time it arrives.
//
// Every read has a token, and tokens increase. A key that changes is stamped with the last
// token issued. So stamp >= token means that the key changed after the read was issued, in
// whichever order the core learns of the two. Stamps are dropped once they are older than
// every read in use.
type changeLog struct {
	tokens *tokenSource
	stamps map[latchKey]changeStamps
	queue  []stampedKey // oldest first, for dropping stamps
	all    Token        // at this time every key of the drive counts as changed
}

type changeStamps struct {
	last          Token // the last change of any kind
	itself        Token // the last change of more than a directory's entries
	writeLeaseEnd Token // the holder's changes are in the state since then
}

type stampedKey struct {
	key latchKey
	at  Token
}

// record notes that a name or inode has just changed.
func (c *changeLog) record(key latchKey) {
	c.stamp(key, changeStamps{itself: c.tokens.last})
}

// recordEntries notes that entries of a directory have just changed, and with them its size
// and times. Its other entries are still valid.
func (c *changeLog) recordEntries(dir meta.Ino) { c.stamp(latchKey{ino: dir}, changeStamps{}) }

// recordWriteLeaseEnd notes the end of a write lease, whose holder may have changed anything
// in the inode.
func (c *changeLog) recordWriteLeaseEnd(ino meta.Ino) {
	c.stamp(latchKey{ino: ino}, changeStamps{itself: c.tokens.last, writeLeaseEnd: c.tokens.last})
}

// recordAll notes that any key may have just changed.
func (c *changeLog) recordAll() { c.all = c.tokens.last }

// stamp sets a key's last change to now, and raises its other stamps to those in add.
func (c *changeLog) stamp(key latchKey, add changeStamps) {
	c.dropOldStamps()
	if !c.tokens.anyReads() {
		return
	}
	now, old := c.tokens.last, c.stamps[key]
	if old.last != now {
		c.queue = append(c.queue, stampedKey{key, now})
	}
	c.stamps[key] = changeStamps{now, max(old.itself, add.itself), max(old.writeLeaseEnd, add.writeLeaseEnd)}
}

func (c *changeLog) dropOldStamps() {
	oldest := c.tokens.oldestRead()
	for len(c.queue) > 0 && c.queue[0].at < oldest {
		if x := c.queue[0]; c.stamps[x.key].last == x.at {
			delete(c.stamps, x.key)
		}
		c.queue = c.queue[1:]
	}
}

// changedSince reports whether a key may have changed in any way since a read was issued.
func (c *changeLog) changedSince(key latchKey, read Token) bool {
	return max(c.all, c.stamps[key].last) >= read
}

// changedItselfSince is changedSince for an inode, but ignores changes of entries.
func (c *changeLog) changedItselfSince(ino meta.Ino, read Token) bool {
	return c.all >= read || c.stampedSince(ino, read)
}

// stampedSince is changedItselfSince, but ignores recordAll.
func (c *changeLog) stampedSince(ino meta.Ino, read Token) bool {
	return c.stamps[latchKey{ino: ino}].itself >= read
}

// nameChangedSince reports whether a name may refer to another inode than a read found.
func (c *changeLog) nameChangedSince(dir meta.Ino, name string, read Token) bool {
	return c.changedSince(latchKey{dir, name}, read) || c.changedItselfSince(dir, read)
}

// writeLeaseEndedSince reports whether a read may have missed the last changes made under a
// write lease on the inode. The leases of an ended session are forgotten, so its end counts
// for every inode.
func (c *changeLog) writeLeaseEndedSince(ino meta.Ino, read Token) bool {
	return max(c.all, c.stamps[latchKey{ino: ino}].writeLeaseEnd) >= read
}
