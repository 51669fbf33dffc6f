package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// logLocalOp appends the record of a local operation that changes these nodes.
func (c *Client) logLocalOp(rec *record, nodes ...*node) {
	for _, n := range nodes {
		if n != nil {
			rec.inos = append(rec.inos, n.ino)
			c.leases.touchNode(n)
		}
	}
	rec.ready = true
	rec.dirs = dirsOf(rec.op)
	c.log.append(rec)
}

// makeLocal creates an inode under its directory's write lease. The new inode
// starts with a write lease of its own.
func (c *Client) makeLocal(r *request, o *meta.Make, dir *node, mode uint32) {
	ino := c.credit.newIno(dir)
	if ino == 0 {
		c.mutateAtServer(r, o)
		return
	}
	now := c.leases.nextTimestamp(dir)
	n := c.leases.ensureNode(ino)
	n.lease, n.localLocks, n.private, n.parent = meta.LeaseWrite, true, true, dir.ino
	n.attr, n.attrValid = rules.Born(&dir.attr, o, mode, ino, now), true
	switch {
	case n.attr.IsDir():
		c.cache.ensureDir(n).listedTo = listedAll
	case n.attr.Mode&meta.ModeType == meta.ModeSymlink:
		n.editExtra().target = []byte(o.Target)
	}
	var cache Cache
	if n.draft = o.Unnamed(); n.draft {
		n.attr.Nlink, n.unlinked = 0, true // a draft that is given up must lose its lease and its pin
	} else {
		stampAt(now).Made(&dir.attr, &n.attr)
		dir.dir.set(o.Name, ino, n.attr.Mode)
	}

	op := *o
	op.Ino = ino
	c.pins.table.Set(ino, pin{kernel: 1, replies: 1, isFile: !n.attr.IsDir()})
	rec := &record{timestamp: now, op: &op}
	c.logLocalOp(rec, dir, n)
	n.createSeq = rec.seq
	if n.attr.IsRegular() {
		c.wb.cacheEmptyMap(ino)
	}
	if !n.draft {
		c.cache.recent.set(o.Parent, o.Name, ino)
		cache.Entry = c.inval.issueNameTimeout(dir, o.Name)
	}
	r.local = true
	if c.breaksRule("C2-attr-in-create") {
		cache.Attr = c.inval.issueAttrTimeout(n)
	}
	c.answerCached(r, &meta.EntryResult{Attr: n.attr, Created: true}, nil, cache, nil)
}

// linkLocal adds a name to an inode. old is the file that loses that name, or nil.
func (c *Client) linkLocal(r *request, o *meta.Link, dir, n, old *node) {
	defer c.credit.refill()
	movedBytes, paid := c.credit.spendOnMove(n)
	if !paid {
		c.mutateAtServer(r, o)
		return
	}
	c.wb.logBufferedData(o.Ino) // the new name must not appear before the content
	if old != nil && old.attr.IsRegular() {
		c.wb.beforeUnlink(old)
	}
	now := c.leases.nextTimestamp(dir, n, old)
	if old != nil {
		stampAt(now).Unlinked(&dir.attr, &old.attr)
		old.unlinked = old.attr.Nlink == 0
		old.dropHeldName()
		c.cache.noteStale(r, old)
	}
	stampAt(now).Linked(&dir.attr, &n.attr)
	dir.dir.set(o.Name, n.ino, n.attr.Mode)
	n.draft, n.unlinked = false, false
	op := *o
	op.Replace = old != nil
	c.logLocalOp(&record{timestamp: now, op: &op, movedBytes: movedBytes, removed: inoIfNameless(old)}, dir, n, old)
	c.cache.recent.set(o.Parent, o.Name, n.ino)
	c.pins.pinLocal(n.ino)
	r.local = true
	c.answerCached(r, &meta.EntryResult{Attr: c.wb.withLocalWrites(n.attr)}, nil,
		Cache{Entry: c.inval.issueNameTimeout(dir, o.Name)}, nil)
}

// removeLocal executes an Unlink or Rmdir.
func (c *Client) removeLocal(r *request, body meta.Op, dir, n *node, name string) {
	if n.attr.IsRegular() {
		c.wb.beforeUnlink(n)
	}
	n.outsideSubtree = c.mayLeaveSubtree(n)
	now := c.leases.nextTimestamp(dir, n)
	stampAt(now).Unlinked(&dir.attr, &n.attr)
	c.removeEntry(dir, name)
	c.logLocalOp(&record{timestamp: now, op: body, removed: inoIfNameless(n)}, dir, n)
	c.cache.recent.setAbsent(dir.ino, name)
	c.cache.noteStale(r, n)
	r.local = true
	c.answer(r, &meta.AttrResult{Attr: c.wb.withLocalWrites(n.attr)}, nil)
	n.unlinked = n.attr.Nlink == 0
	n.dropHeldName()
}

// inoIfNameless returns n's number if it has no name left, and otherwise 0. n may be nil.
func inoIfNameless(n *node) meta.Ino {
	if n == nil || n.attr.Nlink > 0 {
		return 0
	}
	return n.ino
}

// removeEntry records that a name no longer exists. The kernel drops its own
// entry without an invalidation.
func (c *Client) removeEntry(dir *node, name string) {
	e := dir.dir.ensureEntry(name)
	e.valid, e.ino, e.until = true, 0, 0
	dir.dir.removeIfRedundant(e)
}

// renameLocal executes a Rename. nodes holds the old directory, the new
// directory, the moved inode, and the replaced inode or nil. ancestors is the
// result of planDirectoryMove: a recall of any of them flushes the record too.
func (c *Client) renameLocal(r *request, m *rules.Move, nodes [4]*node, ancestors []*node) {
	from, to, moved, over := nodes[0], nodes[1], nodes[2], nodes[3]
	movedBytes, paid := uint64(0), true
	if from != to {
		defer c.credit.refill()
		movedBytes, paid = c.credit.spendOnMove(moved)
	}
	if !paid {
		c.mutateAtServer(r, m.Op)
		return
	}
	c.wb.logBufferedData(moved.ino) // the new name must not appear before the content
	if over != nil && over.attr.IsRegular() {
		c.wb.beforeUnlink(over)
	}
	now := c.leases.nextTimestamp(from, to, moved, over)
	stampAt(now).Renamed(m)
	// The kernel's entry keeps its timeout when it moves.
	old := from.dir.ensureEntry(m.Op.OldName)
	until, gen := old.until, old.epoch
	c.removeEntry(from, m.Op.OldName)
	to.dir.set(m.Op.NewName, moved.ino, moved.attr.Mode)
	if e := to.dir.get(m.Op.NewName); e != nil {
		e.until, e.epoch = until, gen
		e.invalToken = uint32(c.leases.lastInvalToken)
		to.dir.until = max(to.dir.until, until)
		c.journalNames(to, true)
	}
	if to == from {
		to = nil
	}
	c.logLocalOp(&record{timestamp: now, op: m.Op, movedBytes: movedBytes, removed: inoIfNameless(over)}, append([]*node{from, to, moved, over}, ancestors...)...)
	if moved.attr.IsDir() && !moved.private {
		c.log.flushTo = c.log.last // another mount may have a working directory there
	}
	moved.parent = m.Op.NewParent
	moved.dropHeldName()
	if over != nil {
		over.unlinked = over.attr.Nlink == 0
		over.dropHeldName()
	}
	res := &meta.AttrResult{Attr: c.wb.withLocalWrites(moved.attr)}
	c.cache.recent.applyRename(m.Op, res, nil)
	c.cache.noteStale(r, over)
	r.local = true
	c.answer(r, res, nil)
}

// setAttrLocal changes attributes. Earlier writes are logged first, because
// publishing them later would overwrite the new times and size.
func (c *Client) setAttrLocal(r *request, o *meta.SetAttr, n *node) {
	if f, ok := c.wb.files.Get(o.Ino); ok && f.stickyErr != nil && o.Set&meta.SetSize != 0 && o.Size > n.attr.Size {
		c.answer(r, nil, f.stickyErr) // the size would cover the lost data
		return
	}
	if o.Set&meta.SetSize != 0 {
		c.wb.beforeTruncate(o.Ino, o.Size)
	} else {
		c.wb.logIntoOpenBlock(o.Ino)
	}
	now := c.leases.nextTimestamp(n)
	if err := stampAt(now).SetAttr(&n.attr, o); err != nil {
		c.answer(r, nil, err)
		return
	}
	rec := &record{timestamp: now, op: o}
	if o.Set&meta.SetSize != 0 {
		c.wb.truncateLocal(rec, o.Ino, o.Size)
	}
	c.logLocalOp(rec, n)
	c.answerCached(r, &meta.AttrResult{Attr: c.wb.withLocalWrites(n.attr)}, nil,
		Cache{Attr: c.inval.issueAttrTimeout(n)}, nil)
}
