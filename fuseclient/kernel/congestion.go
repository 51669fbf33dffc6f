//go:build linux

package kernel

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// An invalidation writes dirty pages back one by one. While it works through a large mapping, every further invalidation of
// that file blocks behind it, and keeps a thread. Two mounts that recall each other would collect hundreds, which all
// wake up for each page. So dropPages postpones new invalidations of such a file, and drops wait.

// maxBlocked exceeds what one call of dropPages leaves behind.
const maxBlocked = 4

// isCongested is false while the file has a slow READ, which may last for hours.
func (l *sequencer) isCongested(ino meta.Ino) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.files[ino]
	return f != nil && f.blocked >= maxBlocked && !slices.ContainsFunc(f.lockers, func(x *pageLocker) bool { return x.isRead })
}

// countBlocked counts an invalidation until done is closed.
func (c *conn) countBlocked(ino meta.Ino, done <-chan struct{}) {
	c.sequencer.addBlocked(ino, 1)
	end := func() {
		<-done
		c.sequencer.addBlocked(ino, -1)
	}
	if !c.goNotify(end) {
		c.sequencer.addBlocked(ino, -1)
	}
}

func (l *sequencer) addBlocked(ino meta.Ino, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.ensureFile(ino)
	f.blocked += n
	l.removeIfUnused(ino, f)
}

// newDrop is addDrop for a caller that does not hold the lock.
func (l *sequencer) newDrop(ino meta.Ino, spans []span) *pageDrop {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.addDrop(ino, spans...)
}
