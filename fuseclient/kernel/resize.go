package kernel

import "agentdrive/metaserver/meta"

// sendfile, splice, copy_file_range, FIONREAD and page faults go by the size in the
// kernel's inode and never ask for a new one. So the Backend reports what other mounts
// do to open files, and the size is raised or probed as if a reader had asked.

// Resize implements Updater.
func (c *conn) Resize(a meta.Attr, done func()) {
	known := c.showSize(&a)
	written := c.led.barrier()
	if !c.note(func() {
		defer done()
		if written != nil { // one of these replies may create the inode
			select {
			case <-written:
			case <-c.gone:
			}
		}
		if known || c.showSize(&a) {
			c.applySize(&a)
		}
	}) {
		go done()
	}
}

// showSize enters attributes that no request asked for, unless newer ones are known.
// It reports whether the kernel was given the inode.
func (c *conn) showSize(a *meta.Attr) (known bool) {
	c.nodes.update(c.node(a.Ino), func(n *node) {
		if known = n.view.followed(); known {
			n.view.show(a, &Call{})
		}
	})
	return known
}

// applySize gives the kernel the newest size that is known.
func (c *conn) applySize(a *meta.Attr) {
	n := c.nodes.get(c.node(a.Ino))
	call := &Call{cancel: c.gone, thread: n.opener}
	if n.opens > 0 && n.view.doubted(true) { // otherwise a probe could make an unmount fail
		// If the inode is out of reach, the doubt stays for the next reader.
		if err := c.dispel(call, a); err != nil {
			c.log.Debug("fuse: cannot lower the size of an open file", "inode", uint64(a.Ino), "err", err)
		}
	}
	v := c.viewOf(a.Ino)
	if c.awaitDrops(call, a.Ino) && v.lags() {
		c.invalInode(a.Ino, nil) // waits until the kernel knows the inode
		c.resize(call, a.Ino, func() { c.raise(a.Ino, v.size) })
	}
}
