//go:build linux

package kernel

import "agentdrive/metaserver/meta"

// sendfile, splice, copy_file_range, FIONREAD and page faults use the size in
// the kernel's inode without revalidating it. So the Backend reports other
// mounts' changes to open files, and the size is raised or probed as if a
// reader had asked.

// Resize implements Updater.
func (c *conn) Resize(a meta.Attr, done func()) {
	known := c.recordPushedAttr(&a)
	written := c.sequencer.barrier()
	if !c.goNotify(func() {
		defer done()
		if written != nil { // one of these replies may create the inode
			select {
			case <-written:
			case <-c.ended:
			}
		}
		if known || c.recordPushedAttr(&a) {
			current := c.refetchIfOlder(&a)
			c.applySize(current)
			c.sharer.SyncSize(current)
		}
	}) {
		go done()
	}
}

// recordPushedAttr records attributes that no request asked for, unless newer
// ones are known. It reports whether the kernel has been given the inode.
func (c *conn) recordPushedAttr(a *meta.Attr) (known bool) {
	c.nodes.update(c.node(a.Ino), func(n *node) {
		if known = n.view.tracked(); known {
			n.view.noteAnswer(a, &Call{})
		}
	})
	return known
}

// refetchIfOlder returns pushed attributes, or the current ones if the pushed size was ignored for its
// older ctime. Usually a later answer has overtaken the notice, but a rollback also restores a ctime.
func (c *conn) refetchIfOlder(pushed *meta.Attr) *meta.Attr {
	before := c.viewOf(pushed.Ino)
	if pushed.Ctime >= before.ctime || sizeOf(pushed) == before.size {
		return pushed
	}
	answer := c.backend.Do(NewCall(c.ended, 0), &meta.GetAttr{Ino: pushed.Ino})
	current, ok := answer.Result.(*meta.AttrResult)
	if !ok {
		return pushed
	}
	c.nodes.update(c.node(pushed.Ino), func(n *node) {
		// An answer that was recorded meanwhile may be newer still.
		if v := &n.view; v.tracked() && v.ctime == before.ctime && v.size == before.size {
			v.noteAnswer(&current.Attr, &Call{retried: true})
		}
	})
	return &current.Attr
}

// applySize gives the kernel the newest size that is known.
func (c *conn) applySize(a *meta.Attr) {
	n := c.nodes.get(c.node(a.Ino))
	call := &Call{cancel: c.ended, thread: n.opener}
	if n.opens > 0 && n.view.needsProbe(true) { // otherwise a probe could make an unmount fail
		// If the probe cannot reach the inode, it stays marked stale for the
		// next reader.
		if err := c.forceRevalidate(call, a); err != nil {
			c.log.Debug("fuse: cannot lower the size of an open file", "inode", uint64(a.Ino), "err", err)
		}
	}
	v := c.viewOf(a.Ino)
	if c.awaitDrops(call, a.Ino) && v.mayBeTooSmall() {
		c.invalInode(a.Ino, nil) // waits until the kernel knows the inode
		c.runResize(call, a.Ino, func() { c.raiseSize(a.Ino, v.size) })
	}
}
