package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// errNoEntry answers a Lookup of a name that is known not to exist.
var errNoEntry = errs.E("lookup", errs.NotExist, "", nil)

// readLocal answers a read from the table, if it knows the answer.
func (ic *inodeCache) readLocal(r *request, body meta.Op) (done bool) {
	if r.done {
		return false
	}
	switch o := body.(type) {
	case *meta.StatFS:
		return ic.statFSLocal(r)
	case *meta.Lookup:
		return ic.lookupLocal(r, o)
	case *meta.ReadDir:
		return ic.readDirLocal(r, o)
	case *meta.GetAttr:
		n := ic.c.leases.nodeOf(o.Ino)
		if !ic.c.leases.readable(n) || !n.attrOK {
			return false
		}
		ic.c.leases.touchNode(n)
		ic.c.answerCached(r, &meta.AttrResult{Attr: ic.c.wb.merged(n.attr)}, nil, Cache{Attr: ic.c.notify.giveAttr(n)}, nil)
		return true
	case *meta.Readlink:
		n := ic.c.leases.nodeOf(o.Ino)
		if !ic.c.leases.readable(n) || n.peek().target == nil {
			return false
		}
		ic.c.leases.touchNode(n)
		ic.c.answer(r, &meta.BytesResult{Data: n.peek().target}, nil)
		return true
	case *meta.GetXattr:
		if !ic.noXattrs(o.Ino) {
			return false
		}
		err := rules.CheckXattrRead(o.Name)
		if err == nil {
			err = errs.E("getxattr", errs.NoAttr, "", nil)
		}
		ic.c.answer(r, nil, err)
		return true
	case *meta.ListXattr:
		if !ic.noXattrs(o.Ino) {
			return false
		}
		ic.c.answer(r, &meta.NamesResult{}, nil)
		return true
	}
	return false
}

// Ages of what the servers said of the drive's use.
const (
	useFresh = Time(1e9)  // answered as it is
	useStale = Time(10e9) // answered, and asked for again for the next call
)

// driveUse is what the servers said of the drive's use, last.
type driveUse struct {
	res    *meta.StatFSResult
	at     Time
	writes uint64 // Client.writes when it was asked for
	asking bool
}

// statFSLocal answers from memory if the use was asked for a moment ago and
// nothing was changed here since: walks of trees ask it for every file system
// they meet, and no order is promised between it and other operations.
func (ic *inodeCache) statFSLocal(r *request) (done bool) {
	u := &ic.use
	if u.res == nil || u.writes != ic.c.writes || u.at+useStale <= ic.c.now || !ic.c.ses.valid() {
		return false
	}
	ic.c.answer(r, u.res, nil)
	if u.at+useFresh <= ic.c.now && !u.asking {
		u.asking = true
		o := &op{body: &meta.StatFS{}}
		writes := ic.c.writes
		o.done = func(res meta.Result, err error) {
			u.asking = false
			ic.learnUse(res, writes)
		}
		ic.c.ops.submit(o)
	}
	return true
}

func (ic *inodeCache) learnUse(res meta.Result, writes uint64) {
	if x, ok := res.(*meta.StatFSResult); ok && ic.c.ses.phase != phaseEnded {
		ic.use.res, ic.use.at, ic.use.writes = x, ic.c.now, writes
	}
}

// noXattrs reports whether the inode is known to have no extended attributes.
func (ic *inodeCache) noXattrs(ino meta.Ino) bool {
	n := ic.c.leases.nodeOf(ino)
	if !ic.c.leases.readable(n) || !n.attrOK || n.attr.Xattrs {
		return false
	}
	ic.c.leases.touchNode(n)
	return true
}

// readAfter is how far the log must be executed before a read: what it looks at
// must contain what was done locally.
func (c *Client) readAfter(body meta.Op) uint64 {
	switch o := body.(type) {
	case *meta.Lookup:
		after := c.log.lastSeq(o.Parent)
		if n := c.leases.nodeOf(o.Parent); n != nil {
			if ino, _, known := n.dir.find(o.Name); known && ino != 0 {
				after = max(after, c.wb.lastChangeSeq(ino))
			} else {
				after = c.log.last
			}
		}
		return after
	case *meta.GetAttr:
		return c.wb.lastChangeSeq(o.Ino)
	case *meta.Readlink:
		return c.log.lastSeq(o.Ino)
	case *meta.GetXattr:
		return c.log.lastSeq(o.Ino)
	case *meta.ListXattr:
		return c.log.lastSeq(o.Ino)
	case *meta.ReadMap:
		return c.wb.lastChangeSeq(o.Ino)
	}
	return c.log.last
}

// change makes a change of the namespace: locally if everything that it needs
// is held, which is asked for first, and by the servers otherwise.
func (c *Client) change(r *request, body meta.Op) {
	if err := c.lostHere(body); err != nil {
		c.answer(r, nil, err)
		return
	}
	c.prefetch.changing(body)
	if o, ok := body.(*meta.SetAttr); ok && changesContent(body) {
		c.wb.afterAside(o.Ino, r, func() { c.tryLocal(r, body, 0) })
		return
	}
	c.tryLocal(r, body, 0)
}

// lostHere tells once, in each directory, that operations there were lost.
func (c *Client) lostHere(body meta.Op) (err error) {
	for _, dir := range dirsOf(body) {
		if n := c.leases.nodeOf(dir); n != nil && n.peek().lost != nil {
			if err == nil {
				err = n.peek().lost
			}
			n.edit().lost = nil
			c.leases.tidy(n)
		}
	}
	return err
}

// dirsOf lists the directories in which an operation changes names.
func dirsOf(body meta.Op) []meta.Ino {
	switch o := body.(type) {
	case *meta.Make:
		return []meta.Ino{o.Parent}
	case *meta.Link:
		return []meta.Ino{o.Parent}
	case *meta.Unlink:
		return []meta.Ino{o.Parent}
	case *meta.Rmdir:
		return []meta.Ino{o.Parent}
	case *meta.Rename:
		if o.OldParent == o.NewParent {
			return []meta.Ino{o.OldParent}
		}
		return []meta.Ino{o.OldParent, o.NewParent}
	}
	return nil
}

// maxTries bounds the rounds in which an operation asks for what it lacks.
const maxTries = 6

// tryLocal executes a change locally, asks for what is missing, or sends it to
// the servers.
func (c *Client) tryLocal(r *request, body meta.Op, try int) {
	if r.done {
		return
	}
	if c.cfg.NoLeases || c.cfg.Open.Capability.Mode != meta.ReadWrite || try >= maxTries || !c.ses.valid() {
		c.changeSync(r, body)
		return
	}
	p := c.planLocal(body)
	switch {
	case p.sync:
		c.changeSync(r, body)
	case len(p.wants) > 0:
		again := func(error) { c.tryLocal(r, body, try+1) }
		c.acquireFor(r, p, again)
	case p.lookup != nil:
		c.resolve(r, p.lookup, func() { c.tryLocal(r, body, try+2) })
	case p.err != nil:
		c.answer(r, nil, p.err)
	case !c.log.mayAppend():
		c.log.stall(r, func() { c.tryLocal(r, body, try) })
	default:
		p.run(r)
	}
}

// acquireFor asks for what a plan lacks; where something was refused a moment
// ago the servers do it all.
func (c *Client) acquireFor(r *request, p *plan, fn func(error)) {
	for _, w := range p.wants {
		if n := c.leases.nodeOf(w.Ino); n != nil && (n.peek().refused > c.now || n.mutating > 0) {
			c.changeSync(r, p.body)
			return
		}
	}
	c.leases.acquireMore(r, p.wants, p.extra, func(err error) {
		for _, w := range p.wants {
			if !c.leases.has(w) && c.ses.phase != phaseEnded {
				c.changeSync(r, p.body)
				return
			}
		}
		fn(err)
	})
}

// resolve asks the servers what a name stands for, so that the table knows.
func (c *Client) resolve(r *request, body *meta.Lookup, fn func()) {
	o := &op{body: body, after: c.readAfter(body), forReq: true}
	o.done = func(res meta.Result, err error) {
		c.cache.names.learn(body, res, err)
		c.cache.learnRead(o, res, err)
		if e, ok := res.(*meta.EntryResult); ok {
			c.pins.pinned(e.Attr.Ino, false)
		}
		r.op = nil
		if !r.done {
			fn()
		}
	}
	r.op = o
	c.log.want = max(c.log.want, o.after)
	c.ops.submit(o)
}

// changeSync sends a change to the servers, behind the data that it concerns.
func (c *Client) changeSync(r *request, body meta.Op) {
	if o, ok := body.(*meta.Rename); ok {
		c.placeMoved(o)
	}
	c.call(r, body) // behind the log, into which it brings what it concerns
}

// placeMoved brings the data of what is renamed into the log: who finds a file
// under its new name finds its content. Where that is not known all goes.
func (c *Client) placeMoved(o *meta.Rename) {
	for _, k := range [...]nameKey{{o.OldParent, o.OldName}, {o.NewParent, o.NewName}} {
		if c.cache.named(k) != 0 {
			continue // syncChange does
		}
		if ino, known := c.cache.names.byName[k]; known && ino == 0 || k.name == o.NewName && o.Flags&meta.RenameExchange == 0 {
			continue
		}
		for _, ino := range c.wb.dirtyInos() {
			c.wb.placeData(ino)
		}
		return
	}
}

// named is the inode that a name stands for, as far as anything remembers; 0:
// nothing does.
func (ic *inodeCache) named(k nameKey) meta.Ino {
	if n := ic.c.leases.nodeOf(k.parent); n != nil {
		if e := n.dir.get(k.name); e != nil && e.ino != 0 {
			return e.ino
		}
	}
	return ic.names.byName[k]
}
