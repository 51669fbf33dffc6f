package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// delegate appends the record of a local operation that changes these nodes.
func (c *Client) delegate(rec *record, nodes ...*node) {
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

// makeLocal gives birth to an inode under a write lease of its directory. It
// starts with a write lease of its own.
func (c *Client) makeLocal(r *request, o *meta.Make, dir *node, mode uint32) {
	ino := c.credit.newIno(dir)
	if ino == 0 {
		c.changeSync(r, o)
		return
	}
	now := c.leases.stamp(dir)
	n := c.leases.node(ino)
	n.lease, n.ownLocks, n.private = meta.LeaseWrite, true, true
	n.attr, n.attrOK = rules.Born(&dir.attr, o, mode, ino, now), true
	switch {
	case n.attr.IsDir():
		c.cache.dirOf(n).listed = listedAll
	case n.attr.Mode&meta.ModeType == meta.ModeSymlink:
		n.edit().target = []byte(o.Target)
	}
	stampAt(now).Made(&dir.attr, &n.attr)
	dir.dir.set(o.Name, ino, n.attr.Mode)

	op := *o
	op.Ino = ino
	c.pins.table.Set(ino, pin{kernel: 1, replies: 1})
	rec := &record{now: now, op: &op, born: ino}
	c.delegate(rec, dir, n)
	n.born = rec.seq
	if n.attr.IsRegular() {
		c.wb.bornLocal(ino, rec.seq)
	}
	c.cache.names.set(o.Parent, o.Name, ino)
	r.local = true
	cache := Cache{Entry: c.notify.giveEntry(dir, o.Name)}
	if c.broken("C2-attr-in-create") {
		cache.Attr = c.notify.giveAttr(n)
	}
	c.answerCached(r, &meta.EntryResult{Attr: n.attr, Created: true}, nil, cache, nil)
}

// linkLocal adds a name to an inode.
func (c *Client) linkLocal(r *request, o *meta.Link, dir, n *node) {
	c.wb.placeData(o.Ino) // who finds the new name finds the content
	now := c.leases.stamp(dir, n)
	stampAt(now).Linked(&dir.attr, &n.attr)
	dir.dir.set(o.Name, n.ino, n.attr.Mode)
	c.delegate(&record{now: now, op: o}, dir, n)
	c.cache.names.set(o.Parent, o.Name, n.ino)
	c.pins.pinLocal(n.ino)
	r.local = true
	c.answerCached(r, &meta.EntryResult{Attr: c.wb.merged(n.attr)}, nil, Cache{Entry: c.notify.giveEntry(dir, o.Name)}, nil)
}

// removeLocal takes a name away: Unlink and Rmdir.
func (c *Client) removeLocal(r *request, body meta.Op, dir, n *node, name string) {
	if n.attr.IsRegular() {
		c.wb.unlinkLocal(n.ino, n.attr.Nlink <= 1)
	}
	now := c.leases.stamp(dir, n)
	stampAt(now).Unlinked(&dir.attr, &n.attr)
	c.gone(dir, name)
	c.delegate(&record{now: now, op: body}, dir, n)
	c.cache.names.none(dir.ino, name)
	r.local = true
	c.answer(r, &meta.AttrResult{Attr: c.wb.merged(n.attr)}, nil)
	n.gone, n.via = n.attr.Nlink == 0, nil
}

// gone notes that a name does not exist any more; the kernel drops it itself.
func (c *Client) gone(dir *node, name string) {
	e := dir.dir.at(name)
	e.known, e.ino, e.until = true, 0, 0
	dir.dir.settle(e)
}

// renameLocal moves a name, over what has the new one. nodes: from, to, moved,
// over.
func (c *Client) renameLocal(r *request, m *rules.Move, nodes [4]*node) {
	from, to, moved, over := nodes[0], nodes[1], nodes[2], nodes[3]
	c.wb.placeData(moved.ino) // never seen under its new name without its data
	if over != nil && over.attr.IsRegular() {
		c.wb.unlinkLocal(over.ino, over.attr.Nlink <= 1)
	}
	now := c.leases.stamp(from, to, moved, over)
	stampAt(now).Renamed(m)
	// The kernel's entry moves with its lifetime.
	old := from.dir.at(m.Op.OldName)
	until, gen := old.until, old.gen
	c.gone(from, m.Op.OldName)
	to.dir.set(m.Op.NewName, moved.ino, moved.attr.Mode)
	if e := to.dir.get(m.Op.NewName); e != nil {
		e.until, e.gen = until, gen
		to.dir.until = max(to.dir.until, until)
		c.journalNames(to, true)
	}
	if to == from {
		to = nil
	}
	c.delegate(&record{now: now, op: m.Op}, from, to, moved, over)
	if moved.attr.IsDir() && !moved.private {
		c.log.want = c.log.last // another mount may have a working directory there
	}
	moved.via = nil
	if over != nil {
		over.gone, over.via = over.attr.Nlink == 0, nil
	}
	res := &meta.AttrResult{Attr: c.wb.merged(moved.attr)}
	c.cache.names.renamed(m.Op, res, nil)
	r.local = true
	c.answer(r, res, nil)
}

// setAttrLocal changes attributes. Data written before comes before it in the
// log: published later it would undo times and sizes.
func (c *Client) setAttrLocal(r *request, o *meta.SetAttr, n *node) {
	if f, ok := c.wb.files.Get(o.Ino); ok && f.lost != nil && o.Set&meta.SetSize != 0 && o.Size > n.attr.Size {
		c.answer(r, nil, f.lost) // the size would cover the lost data
		return
	}
	if o.Set&meta.SetSize != 0 {
		c.wb.beforeTruncate(o.Ino, o.Size)
	} else {
		c.wb.placeData(o.Ino)
	}
	now := c.leases.stamp(n)
	if err := stampAt(now).SetAttr(&n.attr, o); err != nil {
		c.answer(r, nil, err)
		return
	}
	rec := &record{now: now, op: o}
	if o.Set&meta.SetSize != 0 {
		c.wb.truncateLocal(rec, o.Ino, o.Size)
	}
	c.delegate(rec, n)
	c.answerCached(r, &meta.AttrResult{Attr: c.wb.merged(n.attr)}, nil, Cache{Attr: c.notify.giveAttr(n)}, nil)
}
