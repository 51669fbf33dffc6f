//go:build linux

package kernel

import (
	"time"

	"agentdrive/metaserver/meta"
)

// drainPages invalidates pages, and returns when the writeback of each has been answered.
// Unlike dropPages, it waits for locked pages however long that takes.
func (c *conn) drainPages(ino meta.Ino, pages span) {
	c.invalInode(ino, &pages)
	c.awaitWriteback(ino)
}

// awaitWriteback is for kernels before Linux 6.16. They write back a copy of a page, so an invalidation
// does not wait for a writeback that munmap(2) or close(2) has begun. Its WRITE may not have been read yet.
func (c *conn) awaitWriteback(ino meta.Ino) {
	if c.hasEpoch {
		return
	}
	pauses := 0
	pause := func() {
		time.Sleep(retryBackoff.Delay(pauses))
		pauses++
	}
	// This fails if the kernel has evicted the inode, which then has no writeback either. The kernel would also
	// refuse it for a mount in another user namespace, but those mounts are sparing.
	wake := func() bool { return c.notify(emptyRetrieveMessage(c.node(ino))) }
	c.dev.CatchUp(wake, pause)
	for c.sequencer.hasLockers(ino) && !c.isDead() {
		pause()
	}
}
