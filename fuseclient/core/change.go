package core

import (
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// touched is what a synchronous change changes: what is known of it is given
// up before it leaves and learned again from its answer.
type touched struct {
	names []nameKey
	inos  []meta.Ino
}

// touchedBy lists what an operation names. Inodes that it changes by name are
// found in the table, if anything is known of them there.
func (ic *inodeCache) touchedBy(body meta.Op, inos []meta.Ino) (t touched) {
	t.inos = append(t.inos, inos...)
	name := func(dir meta.Ino, name string) {
		t.names = append(t.names, nameKey{dir, name})
		t.inos = append(t.inos, dir)
		// A hole keeps an older inode; what the kernel was told since, by a
		// lookup without a grant of the directory, is in names only.
		a, b := ic.named(nameKey{dir, name}), ic.names.byName[nameKey{dir, name}]
		if a != 0 {
			t.inos = append(t.inos, a)
		}
		if b != 0 && b != a {
			t.inos = append(t.inos, b)
		}
	}
	switch o := body.(type) {
	case *meta.Make:
		if !o.Unnamed() {
			name(o.Parent, o.Name)
		}
	case *meta.Link:
		name(o.Parent, o.Name)
		t.inos = append(t.inos, o.Ino)
	case *meta.Unlink:
		name(o.Parent, o.Name)
	case *meta.Rmdir:
		name(o.Parent, o.Name)
	case *meta.Rename:
		name(o.OldParent, o.OldName)
		name(o.NewParent, o.NewName)
	case *meta.SetAttr:
		t.inos = append(t.inos, o.Ino)
	case *meta.SetXattr:
		t.inos = append(t.inos, o.Ino)
	case *meta.RemoveXattr:
		t.inos = append(t.inos, o.Ino)
	case *meta.Write:
		t.inos = append(t.inos, o.Ino)
	case *meta.Fallocate:
		t.inos = append(t.inos, o.Ino)
	}
	return t
}

// syncChange sends a change to the servers, after the log so far. Before it
// leaves, the client gives up what it and the kernel know of everything that
// changes: otherwise another process of this mount could see the old state
// after another mount saw the new one. inos are inodes that the operation
// changes besides those it names.
func (c *Client) syncChange(o *op, inos ...meta.Ino) {
	t := c.cache.touchedBy(o.body, inos)
	o.touched = &t
	done := o.done
	o.done = func(res meta.Result, err error) {
		c.cache.changeDone(o, res, err)
		done(res, err)
	}
	for _, ino := range t.inos {
		if n := c.leases.nodeOf(ino); n != nil && n.lease == meta.LeaseWrite {
			c.wb.placeData(ino)
		}
	}
	items := c.cache.selfRecall(o, &t)
	o.after = c.log.last
	c.log.want = max(c.log.want, o.after)
	if len(items) == 0 {
		c.ops.submit(o)
		return
	}
	c.ops.telling++
	c.notify.invalidate(items, func() {
		c.ops.telling--
		if !o.dropped {
			o.after = min(o.after, c.log.last) // the session may be another one by now
			c.ops.submit(o)
		}
	})
}

// selfRecall gives up what is known of what an operation changes, and returns
// what the kernel must forget (D4).
func (ic *inodeCache) selfRecall(o *op, t *touched) (items []Inval) {
	broken := ic.c.broken("D4-no-self-recall")
	for _, k := range t.names {
		n := ic.c.leases.node(k.parent)
		if !broken && ic.c.cfg.IncEpoch {
			items = ic.c.notify.invalNames(items, n, []string{k.name})
		}
		e := ic.dirOf(n).at(k.name)
		e.mutating++
		if !broken {
			e.known = false
		}
	}
	content := changesContent(o.body)
	for _, ino := range t.inos {
		n := ic.c.leases.node(ino)
		if n.lease == meta.LeaseWrite {
			ic.c.wb.placeData(ino) // the answer's attributes shall include it
		}
		n.mutating++
		if !broken {
			items = ic.c.notify.invalAttr(items, n)
			n.attrOK = false
		}
		if content {
			ic.c.reads.dropMap(ino)
		}
	}
	return items
}

func changesContent(body meta.Op) bool {
	switch o := body.(type) {
	case *meta.Write, *meta.Fallocate:
		return true
	case *meta.SetAttr:
		return o.Set&meta.SetSize != 0
	}
	return false
}

// unblock ends the blocks of a change that is over or was never sent.
func (ic *inodeCache) unblock(o *op) {
	t := o.touched
	if t == nil {
		return
	}
	o.touched = nil
	for _, k := range t.names {
		if n := ic.c.leases.nodeOf(k.parent); n != nil && n.dir != nil {
			if e := n.dir.get(k.name); e != nil {
				e.mutating = max(e.mutating-1, 0)
				n.dir.settle(e)
			}
		}
	}
	for _, ino := range t.inos {
		if n := ic.c.leases.nodeOf(ino); n != nil {
			n.mutating = max(n.mutating-1, 0)
			ic.c.leases.tidy(n)
			ic.c.pins.settlePin(ino) // the kernel may have forgotten it meanwhile
		}
	}
}

// changeDone learns from the answer to an own change.
func (ic *inodeCache) changeDone(o *op, res meta.Result, err error) {
	if o.touched == nil {
		return
	}
	for _, k := range o.touched.names {
		if n := ic.c.leases.nodeOf(k.parent); n != nil {
			ic.c.leases.touchNode(n)
			n.edit().renamed = ic.c.ops.last
		}
	}
	for _, ino := range o.touched.inos {
		if n := ic.c.leases.nodeOf(ino); n != nil {
			n.changed, n.via = ic.c.ops.last, nil
		}
	}
	t := o.touched
	ic.unblock(o)
	if err != nil {
		return
	}
	ic.surprised(t, res)
	ic.leftReach(o.body, t, res)
	switch b := o.body.(type) {
	case *meta.Make:
		ic.learnEntry(o, b.Parent, b.Name, res)
	case *meta.Link:
		ic.learnEntry(o, b.Parent, b.Name, res)
	case *meta.Unlink:
		ic.learnName(o, b.Parent, b.Name, 0, 0)
		ic.learnAttr(o, res)
		ic.learnGone(res)
	case *meta.Rmdir:
		ic.learnName(o, b.Parent, b.Name, 0, 0)
		ic.learnGone(res)
	case *meta.Rename:
		a, ok := res.(*meta.AttrResult)
		if !ok {
			return
		}
		defer ic.carryLives(b)()
		// Of two names of one inode both stay: with several links the old name
		// may be there still.
		moved := b.OldParent != b.NewParent || b.OldName != b.NewName
		if b.Flags&(meta.RenameExchange|meta.RenameWhiteout) == 0 && moved && (a.Attr.Nlink == 1 || a.Attr.IsDir()) {
			ic.learnName(o, b.OldParent, b.OldName, 0, 0)
		}
		ic.learnName(o, b.NewParent, b.NewName, a.Attr.Ino, a.Attr.Mode)
		ic.learnAttr(o, res)
	default:
		ic.learnAttr(o, res)
	}
}

// carryLives notes how long the kernel believes two names that a Rename of the servers
// has moved, or exchanged: its entries keep their lifetimes, also where nothing covers
// them. What is returned has them forgotten. With epochs it believed neither.
func (ic *inodeCache) carryLives(o *meta.Rename) (forget func()) {
	if ic.c.cfg.IncEpoch {
		return func() {}
	}
	find := func(dir meta.Ino, name string) (e entry) {
		if n := ic.c.leases.nodeOf(dir); n != nil {
			if x := n.dir.get(name); x != nil && ic.runs(x) {
				e = *x
			}
		}
		return e
	}
	var items []Inval
	carry := func(dir meta.Ino, name string, life entry) {
		if life.until > ic.c.now {
			d := ic.dirOf(ic.c.leases.node(dir))
			e := d.at(name)
			e.until, e.gen = max(e.until, life.until), life.gen
			d.until = max(d.until, e.until)
			items = append(items, Inval{Dir: dir, Name: name})
		}
	}
	from, to := find(o.OldParent, o.OldName), find(o.NewParent, o.NewName)
	return func() {
		carry(o.NewParent, o.NewName, from)
		if o.Flags&meta.RenameExchange != 0 {
			carry(o.OldParent, o.OldName, to)
		}
		if len(items) > 0 {
			ic.c.notify.invalidate(items, nil)
		}
	}
}

// surprised handles the inode that a name really stood for: if it is not the
// one that was expected, what is known of it was not given up before.
func (ic *inodeCache) surprised(t *touched, res meta.Result) {
	a, ok := res.(*meta.AttrResult)
	if ok && !slices.Contains(t.inos, a.Attr.Ino) {
		ic.outdated(a.Attr.Ino)
	}
}

// leftReach gives back what may lie outside of the mount's subtree now: see mayLeave.
// Whoever has it open is told by the servers what he may still do.
func (ic *inodeCache) leftReach(body meta.Op, t *touched, res meta.Result) {
	a, ok := res.(*meta.AttrResult)
	if !ok || ic.c.ses.root == meta.RootIno {
		return
	}
	stays := func(ino meta.Ino) bool { return ino != a.Attr.Ino }
	switch body.(type) {
	case *meta.Unlink:
		if a.Attr.Nlink == 0 {
			return
		}
	case *meta.Rename: // the answer is about what moved; another file may have lost its name to it
		stays = func(ino meta.Ino) bool {
			return ino == a.Attr.Ino || slices.ContainsFunc(t.names, func(k nameKey) bool { return k.parent == ino })
		}
	default:
		return
	}
	for _, ino := range t.inos {
		if n := ic.c.leases.nodeOf(ino); n != nil && n.lease > meta.LeaseNone && !stays(ino) {
			n.away = true
			if !ic.c.leases.busy(n) {
				ic.c.leases.release([]*node{n})
			}
		}
	}
}

// outdated drops attributes that turn out to be old.
func (ic *inodeCache) outdated(ino meta.Ino) {
	n := ic.c.leases.nodeOf(ino)
	if n == nil {
		return
	}
	if n.lease == meta.LeaseWrite {
		ic.c.wb.placeData(ino) // what only this client knows is in the log then, and comes back with the answer behind it
	}
	n.attrOK, n.via = false, nil
	n.changed = ic.c.ops.last
	if items := ic.c.notify.invalAttr(nil, n); len(items) > 0 {
		ic.c.notify.invalidate(items, nil)
	}
}

// learnName takes what the answer to an own change says of a name.
func (ic *inodeCache) learnName(o *op, dir meta.Ino, name string, ino meta.Ino, typ uint32) {
	n := ic.c.leases.grantOf(o, dir)
	if n == nil || n.dir == nil && ino == 0 {
		return
	}
	e := ic.dirOf(n).at(name)
	if e.mutating > 0 || e.blocked > 0 {
		n.dir.settle(e)
		return
	}
	n.dir.set(name, ino, typ)
}

func (ic *inodeCache) learnEntry(o *op, dir meta.Ino, name string, res meta.Result) {
	if e, ok := res.(*meta.EntryResult); ok {
		if name != "" {
			ic.learnName(o, dir, name, e.Attr.Ino, e.Attr.Mode)
			ic.seenBy(o, dir, name, e.Attr.Ino)
		}
		if n := ic.c.leases.nodeOf(e.Attr.Ino); n != nil && e.Attr.Nlink > 0 {
			n.gone = false // an unnamed file was linked
		}
		if n := ic.c.leases.grantOf(o, e.Attr.Ino); n != nil {
			ic.fillAttr(o, n, &e.Attr)
			if e.Created && e.Attr.IsDir() && n.dir == nil {
				ic.dirOf(n).listed = listedAll // a new directory has no names
			}
		}
	}
}

// learnGone looks whether a removal took the last name.
func (ic *inodeCache) learnGone(res meta.Result) {
	if a, ok := res.(*meta.AttrResult); ok && a.Attr.Nlink == 0 {
		if n := ic.c.leases.nodeOf(a.Attr.Ino); n != nil {
			ic.c.leases.lastNameGone(n)
		}
	}
}

func (ic *inodeCache) learnAttr(o *op, res meta.Result) {
	if a, ok := res.(*meta.AttrResult); ok {
		if n := ic.c.leases.grantOf(o, a.Attr.Ino); n != nil {
			ic.fillAttr(o, n, &a.Attr)
		}
	}
}

// fillAttr takes attributes that an answer granted, unless better ones are
// known.
func (ic *inodeCache) fillAttr(o *op, n *node, a *meta.Attr) {
	if n.seq > ic.c.log.acked && o.after < n.seq {
		return // it may lack what was done locally before
	}
	if o.body.Kind().IsRead() && o.id <= n.changed || n.attrOK || n.mutating > 0 ||
		n.recalls > 0 || n.lease == meta.LeaseNone || ic.c.wb.hasUnpublished(n.ino) {
		return
	}
	n.attr, n.attrOK, n.guess = *a, true, false
	ic.c.wb.raiseFence(*a) // maps that are still on their way may be older
	if a.Nlink == 0 {
		ic.c.leases.lastNameGone(n)
	}
}

// learnRead takes the answer to a read into the table.
func (ic *inodeCache) learnRead(o *op, res meta.Result, err error) {
	switch b := o.body.(type) {
	case *meta.Lookup:
		n := ic.c.leases.grantOf(o, b.Parent)
		if n != nil && o.id <= n.peek().renamed {
			n = nil
		}
		if errs.Is(err, errs.NotExist) {
			if n != nil && rules.CheckName(b.Name) == nil {
				ic.dirOf(n).learn(b.Name, 0, 0)
			}
			return
		}
		e, ok := res.(*meta.EntryResult)
		if !ok {
			return
		}
		if n != nil {
			ic.dirOf(n).learn(b.Name, e.Attr.Ino, e.Attr.Mode)
		}
		if m := ic.c.leases.grantOf(o, e.Attr.Ino); m != nil {
			ic.fillAttr(o, m, &e.Attr)
		}
		ic.seenBy(o, b.Parent, b.Name, e.Attr.Ino)
	case *meta.GetAttr:
		ic.learnAttr(o, res)
	case *meta.ReadDir:
		if d, ok := res.(*meta.DirResult); ok {
			ic.learnPage(o, b, d)
		}
	case *meta.Readlink:
		if t, ok := res.(*meta.BytesResult); ok {
			if n := ic.c.leases.grantOf(o, b.Ino); n != nil && n.mutating == 0 {
				n.edit().target = t.Data
			}
		}
	case *meta.ReadMap:
		if m, ok := res.(*meta.MapResult); ok {
			if n := ic.c.leases.grantOf(o, m.Attr.Ino); n != nil {
				ic.fillAttr(o, n, &m.Attr)
			}
		}
	}
}

func (ic *inodeCache) learnPage(o *op, b *meta.ReadDir, d *meta.DirResult) {
	if n := ic.c.leases.grantOf(o, b.Dir); n != nil && o.id > n.peek().renamed {
		to := uint64(listedAll)
		if !d.EOF {
			to = b.Cookie
			if k := len(d.Entries); k > 0 {
				to = d.Entries[k-1].Cookie
			}
		}
		ic.dirOf(n).page(b.Cookie, to, d.Entries)
	}
	if !d.Plus {
		return
	}
	// Grants name many inodes here: one pass over them, not one for each.
	for _, g := range o.grants {
		if n := ic.c.leases.nodeOf(g.Ino); n != nil && o.id > n.ignore && g.Ino != b.Dir {
			n.granted = o.id
		}
	}
	for i := range d.Entries {
		a := &d.Entries[i].Attr
		if n := ic.c.leases.nodeOf(a.Ino); n != nil && n.granted == o.id && n.lease > meta.LeaseNone {
			ic.fillAttr(o, n, a)
		}
	}
}
