package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// request is a kernel request that has not been answered yet.
type request struct {
	id             ReqID
	op             *op          // the server operation that carries it out, if any
	file           *file        // the file whose publication it waits for
	write          *WriteFile   // set until its data is buffered or sent
	serverWrite    *serverWrite // set for a write that the server executes
	deferred       bool         // a deferred write: the kernel has its answer already
	deferredNumber uint64       // the deferred write's number in the journal
	done           bool         // answered; later outcomes are ignored
	canceled       bool         // cancelled, but its outcome is still reported if it arrives

	lock       *lockWait // set for a SetLock that is blocked locally
	leaseTries int       // leases that a ReadFile or WriteFile has requested so far

	then       func(Answer) // see newOwnRequest
	args       any          // Request.Op
	lockedDirs []meta.Ino   // directories whose kernel lock it holds

	stale []meta.Ino // see Answer
	local bool       // see Answer
	held  bool       // held back by a Quiesce

	contendedFile bool // see Answer.Contended

	arrivedAt   Time
	waited      bool // it was not answered in the step in which it arrived
	readsShared bool // it reads a shared inode, and is counted in timeSlicer.openReads
}

// answer completes a request. Only the first answer counts, so an outcome that
// arrives after a cancellation is dropped.
func (c *Client) answer(r *request, result any, err error) {
	c.answerCached(r, result, err, Cache{}, nil)
}

// answerCached is like answer, with kernel cache timeouts.
func (c *Client) answerCached(r *request, result any, err error, cache Cache, timeouts []Cache) {
	if r.done || err == nil && c.inval.deferUntilPurged(r, result) {
		return
	}
	r.done = true
	c.slicer.noteAnswer(r)
	reportRead := false
	if read, ok := r.args.(ReadFile); ok && err == nil {
		c.notePagesRead(read)
		reportRead = c.slicer.noteFetch(read.Ino)
	}
	r.op, r.write = nil, nil
	if r.deferred {
		return
	}
	c.reqs.Delete(r.id)
	if err != nil {
		result = nil
	}
	if r.then != nil {
		c.own.answered = append(c.own.answered, func() { r.then(Answer{Result: result, Err: err}) })
		c.unlockDirs(r)
		return
	}
	if c.cachesForever() {
		cache, timeouts = c.snapshotTimeouts(result)
	}
	c.emit(Answer{
		ID: r.id, Result: result, Err: err, Cache: cache, Lives: timeouts,
		Local: r.local, ReportRead: reportRead, Stale: r.stale, Contended: r.contendedFile || c.cache.isOfContendedDir(result),
	})
	c.unlockDirs(r)
}

// lockDirs records the directories that the kernel keeps locked while r is
// open. Invalidating an entry in one of them would block until r is answered
// (C5).
func (c *Client) lockDirs(r *request) {
	body, ok := r.args.(meta.Op)
	if r.done || r.lockedDirs != nil || !ok {
		return
	}
	switch o := body.(type) {
	case *meta.Lookup:
		r.lockedDirs = []meta.Ino{o.Parent}
	case *meta.ReadDir:
		r.lockedDirs = []meta.Ino{o.Dir}
	case *meta.SetAttr:
		r.lockedDirs = []meta.Ino{o.Ino}
	case *meta.SetXattr:
		r.lockedDirs = []meta.Ino{o.Ino}
	case *meta.RemoveXattr:
		r.lockedDirs = []meta.Ino{o.Ino}
	case *meta.Make, *meta.Link, *meta.Unlink, *meta.Rmdir, *meta.Rename:
		// The kernel also locks a directory that is being removed or moved.
		r.lockedDirs = append(append([]meta.Ino{}, dirsOf(body)...), c.namedDirs(body)...)
	}
	for _, dir := range r.lockedDirs {
		n, _ := c.leases.lockedDirs.Get(dir)
		c.leases.lockedDirs.Set(dir, n+1)
	}
}

// namedDirs returns the inodes that an Rmdir or Rename refers to by name, as
// far as they are cached.
func (c *Client) namedDirs(body meta.Op) (inos []meta.Ino) {
	named := func(dir meta.Ino, name string) {
		if ino := c.cache.lastKnownIno(nameKey{dir, name}); ino != 0 {
			inos = append(inos, ino)
		}
	}
	switch o := body.(type) {
	case *meta.Rmdir:
		named(o.Parent, o.Name)
	case *meta.Rename:
		named(o.OldParent, o.OldName)
		named(o.NewParent, o.NewName)
	}
	return inos
}

func (c *Client) unlockDirs(r *request) {
	for _, dir := range r.lockedDirs {
		if n, _ := c.leases.lockedDirs.Get(dir); n > 1 {
			c.leases.lockedDirs.Set(dir, n-1)
		} else {
			c.leases.lockedDirs.Delete(dir)
		}
	}
	r.lockedDirs = nil
}

func (c *Client) handleRequest(ev Request) {
	r := &request{id: ev.ID, args: ev.Op, arrivedAt: c.now}
	defer func() {
		if r.done {
			c.stats.Local++
			return
		}
		r.waited = true
		c.lockDirs(r)
	}()
	if _, reused := c.reqs.Set(ev.ID, r); reused {
		panic("core: request id in use")
	}
	c.dispatch(r)
}

func (c *Client) dispatch(r *request) {
	if c.ses.phase == phaseEnded {
		c.answer(r, nil, c.ses.err)
		return
	}
	if _, ok := r.args.(GetSpace); ok {
		c.getSpace(r)
		return
	}
	if c.shutdown != nil {
		c.answer(r, nil, errs.E("request", errs.Expired, "the mount is shutting down", nil))
		return
	}
	if c.holdBack(r) || c.databases.intercept(r) {
		return
	}
	c.slicer.noteRequest(r)
	switch o := r.args.(type) {
	case *meta.Lookup, *meta.GetAttr, *meta.Readlink, *meta.ReadDir, *meta.GetXattr, *meta.ListXattr, *meta.StatFS:
		read := func() { c.readMetadata(r, o.(meta.Op)) }
		if !c.slicer.acquireBeforeRead(r, o.(meta.Op), read) {
			read()
		}
	case GetAccess:
		if !c.cache.accessLocal(r, o.Ino) {
			get := &meta.GetAttr{Ino: o.Ino}
			r.args = get
			c.readMetadata(r, get)
		}
	case *meta.PathOf, *meta.ListSorted:
		c.callServerV3(r, o.(meta.Op))
	case *meta.FindInode, *meta.GetFileID: // the adapter has checked the cluster version
		c.callServer(r, o.(meta.Op))
	case *meta.SetLock:
		c.locks.setLock(r, o)
	case *meta.GetLock:
		c.locks.getLock(r, o)
	case *meta.Make, *meta.Unlink, *meta.Rmdir, *meta.SetAttr, *meta.Link, *meta.Rename, *meta.SetXattr, *meta.RemoveXattr:
		c.mutationCount++
		c.mutate(r, o.(meta.Op))
	case *meta.Fallocate:
		c.mutationCount++
		c.afterWrites(o.Ino, r, func() { c.fallocate(r, o) })
	case *meta.Clone:
		c.mutationCount++
		c.clone(r, o)
	case SeekFile:
		c.seekFile(r, o)
	case ReadFile:
		c.reads.readFile(r, o)
	case WriteFile:
		c.mutationCount++
		c.wb.writeFile(r, o)
	case LostPages:
		c.wb.losePages(o)
		c.answer(r, &meta.EmptyResult{}, nil)
	case GuardMapping:
		c.databases.guardMapping(o)
		c.answer(r, &meta.EmptyResult{}, nil)
	case Flush:
		c.wb.flushFile(r, o.Ino)
	case Fsync:
		c.wb.syncFile(r, o.Ino)
	case SyncAll:
		c.wb.syncAll(r)
	case SyncLog:
		c.log.afterDurable(max(c.log.copies.stored, c.log.copies.sending), r, func(err error) { c.answer(r, &meta.EmptyResult{}, err) })
	case LoneNames:
		c.inval.setNestedMounts(r, o.On)
	case Shutdown:
		c.shutdown = r
	default:
		c.answer(r, nil, errs.E("request", errs.Invalid, "not an operation of a client", nil))
	}
}

// readMetadata answers a read from the cache, from a listing or from the servers.
func (c *Client) readMetadata(r *request, body meta.Op) {
	local := c.cache.readLocal(r, body)
	if c.prefetch.observeRead(r, body) || local {
		return
	}
	if l, ok := body.(*meta.Lookup); !ok || !c.cache.listBeforeLookup(r, l) && !c.cache.lookupWithContent(r, l) {
		c.callServer(r, body)
	}
}

// callServer sends an operation for a request and answers the request with its
// outcome.
func (c *Client) callServer(r *request, body meta.Op) {
	if r.done {
		return
	}
	o := &op{body: body, awaited: true, req: r.id}
	mutationCount := c.mutationCount
	o.done = func(res meta.Result, err error) {
		c.cache.cacheStatFS(res, mutationCount)
		c.onServerReply(r, o, res, err)
	}
	r.op = o
	if !body.Kind().IsRead() {
		c.lockDirs(r)
		c.submitMutation(o)
		return
	}
	o.afterSeq = c.seqBeforeRead(body)
	c.log.flushTo = max(c.log.flushTo, o.afterSeq)
	c.ops.submit(o)
}

// callServerV3 is callServer for an operation that older servers cannot decode.
func (c *Client) callServerV3(r *request, body meta.Op) {
	if !c.watch.enabled {
		c.answer(r, nil, errs.E("request", errs.Unsupported, "the operation needs cluster version 3", nil))
		return
	}
	c.callServer(r, body)
}

func (c *Client) onServerReply(r *request, o *op, res meta.Result, err error) {
	body := o.body
	r.contendedFile = o.grantForm() == contendedFile
	c.cache.recent.update(body, res, err)
	if body.Kind().IsRead() {
		c.cache.cacheReadResult(o, res, err)
		c.cache.absent.observe(body, res, err)
	} else if meta.Describe(body).Access == meta.RemovesNames {
		for _, g := range o.grants { // they list every leased inode that it changed
			c.cache.noteStale(r, c.leases.nodeOf(g.Ino))
		}
	}
	if err != nil {
		c.answerCached(r, nil, err, c.timeoutsFor(body, nil, err), nil)
		return
	}
	if a, ok := res.(*meta.AttrResult); ok && body.Kind() == meta.KindSetAttr {
		c.wb.raiseMinMapVersion(a.Attr)
	}
	res = c.acceptResult(res, !r.done)
	if r.done {
		return
	}
	c.answerCached(r, res, nil, c.timeoutsFor(body, res, nil), c.listingTimeoutsFor(body, res))
}

// timeoutsFor returns the kernel cache timeouts for a server reply. They are
// zero unless the client's cache holds the same result, which it does only for
// what the reply granted.
func (c *Client) timeoutsFor(body meta.Op, res meta.Result, err error) (timeout Cache) {
	entry := func(dir meta.Ino, name string, ino meta.Ino) Time {
		p := c.leases.nodeOf(dir)
		if p == nil {
			return 0
		}
		if known, _, ok := p.dir.find(name); !ok || known != ino {
			return 0
		}
		return c.inval.issueNameTimeout(p, name)
	}
	switch o := body.(type) {
	case *meta.Lookup:
		if e, ok := res.(*meta.EntryResult); ok {
			timeout.Entry = entry(o.Parent, o.Name, e.Attr.Ino)
			timeout.Attr = c.inval.issueAttrTimeout(c.leases.nodeOf(e.Attr.Ino))
		} else if errs.Is(err, errs.NotExist) {
			timeout.Entry = entry(o.Parent, o.Name, 0)
		}
	case *meta.Make:
		if e, ok := res.(*meta.EntryResult); ok { // C2: no attribute timeout
			timeout.Entry = entry(o.Parent, o.Name, e.Attr.Ino)
			if c.breaksRule("C2-attr-in-create") {
				timeout.Attr = c.inval.issueAttrTimeout(c.leases.nodeOf(e.Attr.Ino))
			}
		}
	case *meta.Link:
		if e, ok := res.(*meta.EntryResult); ok {
			timeout.Entry = entry(o.Parent, o.Name, e.Attr.Ino)
		}
	case *meta.GetAttr, *meta.SetAttr:
		if a, ok := res.(*meta.AttrResult); ok {
			timeout.Attr = c.inval.issueAttrTimeout(c.leases.nodeOf(a.Attr.Ino))
		}
	}
	return timeout
}

func (c *Client) listingTimeoutsFor(body meta.Op, res meta.Result) []Cache {
	d, ok := res.(*meta.DirResult)
	o, isDir := body.(*meta.ReadDir)
	if !ok || !isDir || !d.Plus {
		return nil
	}
	p := c.leases.nodeOf(o.Dir)
	timeouts := make([]Cache, len(d.Entries))
	for i := range d.Entries {
		e := &d.Entries[i]
		timeouts[i].Attr = c.inval.issueAttrTimeout(c.leases.nodeOf(e.Attr.Ino))
		if p == nil {
			continue
		}
		if known, _, ok := p.dir.find(e.Name); ok && known == e.Attr.Ino {
			timeouts[i].Entry = c.inval.issueNameTimeout(p, e.Name)
		}
	}
	return timeouts
}

// preferCachedAttr returns the inode's cached attributes if a lease covers
// them, and otherwise a, which came from the server and may be older.
func (c *Client) preferCachedAttr(a meta.Attr) meta.Attr {
	if n := c.leases.nodeOf(a.Ino); n != nil && n.attrValid && c.leases.canRead(n) {
		return n.attr
	}
	return a
}

// acceptResult counts the pins that a result carries and merges the locally
// cached attributes into it. If delivered is false, the result does not reach
// the kernel and adds no kernel reference. The result is copied, because its
// sender may keep it.
func (c *Client) acceptResult(res meta.Result, delivered bool) meta.Result {
	switch x := res.(type) {
	case *meta.EntryResult:
		c.pins.pinFromReply(&x.Attr, delivered)
		y := *x
		y.Attr = c.wb.withLocalWrites(c.preferCachedAttr(x.Attr))
		return &y
	case *meta.AttrResult:
		y := *x
		y.Attr = c.wb.withLocalWrites(c.preferCachedAttr(x.Attr))
		return &y
	case *meta.DirResult:
		if !x.Plus {
			return x
		}
		y := *x
		y.Entries = append([]meta.DirEntry(nil), x.Entries...)
		for i := range y.Entries {
			c.pins.pinFromReply(&y.Entries[i].Attr, delivered)
			y.Entries[i].Attr = c.wb.withLocalWrites(c.preferCachedAttr(y.Entries[i].Attr))
		}
		return &y
	}
	return res
}

// cancel answers a request early where possible. A mutation that was sent may
// have been executed, so while the stream is up the request waits for its
// outcome. Without a stream that could take indefinitely, so it is interrupted.
func (c *Client) cancel(id ReqID) {
	r, ok := c.reqs.Get(id)
	if !ok {
		return
	}
	if o := r.op; o != nil && !o.read && o.id != 0 && c.ses.phase == phaseReady {
		r.canceled = true
		return
	}
	if c.locks.cancelLock(r) {
		return
	}
	c.interrupt(r)
}

func (c *Client) interrupt(r *request) { c.abort(r, errs.E("request", errs.Interrupted, "", nil)) }

// abort fails a request, and withdraws what it has not sent yet.
func (c *Client) abort(r *request, err error) {
	o := r.op
	c.answer(r, nil, err)
	if o != nil && o.id == 0 {
		c.ops.withdraw(o)
	}
	if r.file != nil {
		r.file.dropWaiters(r)
	}
	if r.serverWrite != nil {
		c.wb.cancelServerWrite(r.serverWrite)
	}
}

// interruptCanceled interrupts the cancelled requests that were waiting for an
// outcome when the stream went down.
func (c *Client) interruptCanceled() {
	var canceled []*request
	c.reqs.Scan(func(_ ReqID, r *request) bool {
		if r.canceled {
			canceled = append(canceled, r)
		}
		return true
	})
	for _, r := range canceled {
		c.interrupt(r)
	}
}
