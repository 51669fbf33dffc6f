package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// errNoEntry answers a Lookup of a name that is known not to exist.
var errNoEntry = errs.E("lookup", errs.NotExist, "", nil)

// readLocal answers a metadata read from the cache, if it can.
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
		if !ic.c.leases.canRead(n) || !n.attrValid {
			return false
		}
		ic.c.leases.touchNode(n)
		ic.c.answerCached(r, &meta.AttrResult{Attr: ic.c.wb.withLocalWrites(n.attr)}, nil,
			Cache{Attr: ic.c.inval.issueAttrTimeout(n)}, nil)
		return true
	case *meta.Readlink:
		n := ic.c.leases.nodeOf(o.Ino)
		if !ic.c.leases.canRead(n) || n.readExtra().target == nil {
			return false
		}
		ic.c.leases.touchNode(n)
		ic.c.answer(r, &meta.BytesResult{Data: n.readExtra().target}, nil)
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

// Age limits of a cached StatFS result.
const (
	statFSFresh = Time(1e9)  // until this age it is used as is
	statFSStale = Time(10e9) // until this age it is used and refreshed in the background
)

// statFSCache holds the last StatFS result.
type statFSCache struct {
	res           *meta.StatFSResult
	at            Time
	mutationCount uint64 // Client.mutationCount when it was requested
	refreshing    bool
}

// statFSLocal answers from a recent result if this mount has changed nothing
// since. Tree walks call statfs for every filesystem that they meet, and statfs
// has no ordering guarantee relative to other operations.
func (ic *inodeCache) statFSLocal(r *request) (done bool) {
	u := &ic.statFS
	if u.res == nil || u.mutationCount != ic.c.mutationCount || u.at+statFSStale <= ic.c.now || !ic.c.ses.leasesValid() {
		return false
	}
	ic.c.answer(r, u.res, nil)
	if u.at+statFSFresh <= ic.c.now && !u.refreshing {
		u.refreshing = true
		o := &op{body: &meta.StatFS{}}
		mutationCount := ic.c.mutationCount
		o.done = func(res meta.Result, err error) {
			u.refreshing = false
			ic.cacheStatFS(res, mutationCount)
		}
		ic.c.ops.submit(o)
	}
	return true
}

func (ic *inodeCache) cacheStatFS(res meta.Result, mutationCount uint64) {
	if x, ok := res.(*meta.StatFSResult); ok && ic.c.ses.phase != phaseEnded {
		ic.statFS.res, ic.statFS.at, ic.statFS.mutationCount = x, ic.c.now, mutationCount
	}
}

// noXattrs reports whether the inode is known to have no extended attributes.
func (ic *inodeCache) noXattrs(ino meta.Ino) bool {
	n := ic.c.leases.nodeOf(ino)
	if !ic.c.leases.canRead(n) || !n.attrValid || n.attr.Xattrs {
		return false
	}
	ic.c.leases.touchNode(n)
	return true
}

// seqBeforeRead returns how far the servers must apply the log before a read,
// so that the read sees this client's local changes.
func (c *Client) seqBeforeRead(body meta.Op) uint64 {
	switch o := body.(type) {
	case *meta.Lookup:
		after := c.log.lastSeq(o.Parent)
		if n := c.leases.nodeOf(o.Parent); n != nil {
			if ino, _, known := n.dir.find(o.Name); known && ino != 0 {
				return max(after, c.wb.lastChangeSeq(ino))
			}
		}
		return c.log.last // the name may refer to any inode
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

// mutate executes a metadata mutation. It runs locally if the leases that it
// needs are held or can be acquired, and at the servers otherwise.
func (c *Client) mutate(r *request, body meta.Op) {
	if err := c.takeLostError(body); err != nil {
		c.answer(r, nil, err)
		return
	}
	if o, ok := body.(*meta.SetAttr); ok && changesContent(body) {
		c.wb.afterDeferredWrites(o.Ino, r, func() { c.tryLocal(r, body, 0) })
		return
	}
	if o, ok := body.(*meta.Link); ok && o.Replace {
		c.wb.afterDeferredWrites(o.Ino, r, func() { c.commitDraft(r, o) })
		return
	}
	c.tryLocal(r, body, 0)
}

// takeLostError returns the error of a directory in which operations were lost
// with a session. Each directory reports it once.
func (c *Client) takeLostError(body meta.Op) (err error) {
	for _, dir := range dirsOf(body) {
		if n := c.leases.nodeOf(dir); n != nil && n.readExtra().lostErr != nil {
			if err == nil {
				err = n.readExtra().lostErr
			}
			n.editExtra().lostErr = nil
			c.leases.removeIfUnused(n)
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

// changesLocally reports whether the mount ever executes mutations under write leases.
func (c *Client) changesLocally() bool {
	return !c.cfg.NoLeases && !c.cfg.Strict && c.cfg.Open.Capability.Mode == meta.ReadWrite
}

// maxLocalTries bounds the rounds in which a mutation fetches the leases and
// names that it lacks.
const maxLocalTries = 6

// tryLocal executes a mutation locally, fetches what it lacks and retries, or
// sends it to the servers.
func (c *Client) tryLocal(r *request, body meta.Op, try int) {
	if r.done {
		return
	}
	if !c.changesLocally() || try >= maxLocalTries || !c.ses.leasesValid() {
		c.mutateAtServer(r, body)
		return
	}
	p := c.planLocal(body)
	switch {
	case p.atServer:
		c.mutateAtServer(r, body)
	case len(p.wants) > 0:
		acquire := func() { c.acquireFor(r, p, func(error) { c.tryLocal(r, body, try+1) }) }
		retry := func() bool {
			if !r.done && len(c.planLocal(body).wants) > 0 {
				return false
			}
			c.tryLocal(r, body, try)
			return true
		}
		if !c.prefetch.onLeaseMiss(p.wants, retry, acquire) {
			acquire()
		}
	case p.lookup != nil:
		c.resolveName(r, p.lookup, func() { c.tryLocal(r, body, try+2) })
	case p.err != nil:
		c.answer(r, nil, p.err)
	case c.cache.mayBeRemoved(body):
		c.mutateAtServer(r, body)
	case isDraft(body) && c.credit.awaitsFirstGroups():
		// A draft at the servers would block its directory, and so send the other files of a copy there too.
		c.credit.waiting = append(c.credit.waiting, func() { c.tryLocal(r, body, try+1) })
	case !c.log.mayAppend():
		c.log.stall(r, func() { c.tryLocal(r, body, try) })
	default:
		p.run(r)
	}
}

// acquireFor requests the leases that a plan lacks. If one is refused, or was
// refused recently, the mutation goes to the servers instead. A shared inode
// gets another try, since its refusal may only have crossed a recall.
func (c *Client) acquireFor(r *request, p *plan, fn func(error)) {
	for _, w := range p.wants {
		if !c.leases.mayRequest(w.Ino) {
			c.mutateAtServer(r, p.body)
			return
		}
	}
	// Without epochs, the Ack could wait for the directory lock that this request holds.
	if c.cfg.IncEpoch && c.slicer.awaitAck(p.wants, func() { fn(nil) }) {
		return
	}
	c.leases.request(r, p.wants, func(err error) {
		for _, w := range p.wants {
			if !c.leases.holds(w) && c.ses.phase != phaseEnded && c.slicer.find(w.Ino) == nil {
				c.mutateAtServer(r, p.body)
				return
			}
		}
		fn(err)
	})
}

// resolveName looks a name up at the servers to fill the cache.
func (c *Client) resolveName(r *request, lookup *meta.Lookup, fn func()) {
	var body meta.Op = lookup
	if c.cache.listsAtOnce(c.leases.nodeOf(lookup.Parent)) {
		body = &meta.ReadDir{Dir: lookup.Parent, Limit: namesPerPage}
	}
	o := &op{body: body, afterSeq: c.seqBeforeRead(body), awaited: true}
	o.done = func(res meta.Result, err error) {
		c.cache.recent.update(body, res, err)
		c.cache.cacheReadResult(o, res, err)
		if e, ok := res.(*meta.EntryResult); ok {
			c.pins.pinFromReply(&e.Attr, false)
		}
		r.op = nil
		if !r.done {
			fn()
		}
	}
	r.op = o
	c.log.flushTo = max(c.log.flushTo, o.afterSeq)
	c.ops.submit(o)
}

// mutateAtServer sends a mutation to the servers, ordered after the buffered
// data of the files that it affects.
func (c *Client) mutateAtServer(r *request, body meta.Op) {
	if o, ok := body.(*meta.Rename); ok {
		c.logDataBeforeRename(o)
	}
	c.callServer(r, body) // submitMutation logs that data first
}

// logDataBeforeRename logs the buffered data of a file that is being renamed,
// so that it never appears under its new name without its content. If the
// file's inode is unknown, the data of all files is logged.
func (c *Client) logDataBeforeRename(o *meta.Rename) {
	for _, k := range [...]nameKey{{o.OldParent, o.OldName}, {o.NewParent, o.NewName}} {
		if c.cache.lastKnownIno(k) != 0 {
			continue // submitMutation logs it
		}
		if ino, known := c.cache.recent.byName[k]; known && ino == 0 ||
			k.name == o.NewName && o.Flags&meta.RenameExchange == 0 {
			continue
		}
		for _, ino := range c.wb.dirtyInos() {
			c.wb.logBufferedData(ino)
		}
		return
	}
}

// lastKnownIno returns the inode that a name last referred to, or 0 if that is
// unknown. The result may be stale.
func (ic *inodeCache) lastKnownIno(k nameKey) meta.Ino {
	if n := ic.c.leases.nodeOf(k.parent); n != nil {
		if e := n.dir.get(k.name); e != nil && e.ino != 0 {
			return e.ino
		}
	}
	return ic.recent.byName[k]
}
