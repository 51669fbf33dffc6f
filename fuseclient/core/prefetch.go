package core

import (
	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

const (
	prefetchPage    = 1024      // entries per ListDir
	takeoverMin     = 64        // entries of the largest directory that is not taken over
	prefetchFlight  = 8         // listings in flight for a walk
	prefetchDir     = 2048      // entries of the largest directory that a walk lists ahead
	prefetchMaps    = 4096      // entries of the largest directory whose maps are fetched
	prefetchIdle    = Time(5e9) // the history is dropped after this long without use
	prefetchPause   = 32        // directories without prefetching after a contended one
	prefetchHistory = 8192      // directories in the history

	missesFirst    = 3   // lookups that miss before a directory is listed
	missesAgain    = 16  // misses before it is listed again; doubles each time
	entriesPerMiss = 256 // a large directory needs one miss for this many entries

	// Listings run up a debt of entries, which the application's operations pay off. So
	// random access to a large tree cannot make each lookup wait for a whole directory.
	maxDebt       = 2 * walkWindow
	entriesPerUse = 4

	siblingScanLimit = 8192 // entries examined for one batch of write leases
)

// prefetcher fills the inode cache a directory at a time: after a few lookups
// that missed, and ahead of a tree walk. It only adds to the cache, under the
// leases that replies grant, so requests are answered by the usual rules.
type prefetcher struct {
	c       *Client
	enabled bool // the servers support ListDir

	walk     walk
	access   accessPattern
	history  btree.Map[meta.Ino, *dirHistory]
	inFlight btree.Map[meta.Ino, *listing]
	current  meta.Ino // the directory entered last
	usedAt   Time
	debt     int
}

// dirHistory is what the prefetcher has tried in a directory.
type dirHistory struct {
	mode      listMode // of the listings so far
	listings  int
	misses    int  // since the last listing
	contended bool // the last listing was denied leases on most files
	takenOver bool // see takeOver

	parent   meta.Ino // to acquire when the directory is half empty, or 0
	halfSize uint64
}

// listing is a ListDir in flight.
type listing struct {
	op      *op
	body    *meta.ListDir
	waiters []*request // Lookup and ReadDir requests in the directory
}

// ready reports whether prefetching is possible, and drops a stale history.
func (p *prefetcher) ready() bool {
	c := p.c
	if c.now-p.usedAt > prefetchIdle {
		p.walk, p.access, p.current, p.debt = walk{}, accessPattern{}, 0, 0
		p.history.Clear()
	}
	p.usedAt = c.now
	return p.enabled && !c.cfg.NoLeases && c.ses.leasesValid() && c.shutdown == nil
}

// payDebt records that the application has used n entries.
func (p *prefetcher) payDebt(n int) { p.debt = max(0, p.debt-n*entriesPerUse) }

func (p *prefetcher) historyOf(dir meta.Ino) *dirHistory {
	h, ok := p.history.Get(dir)
	if !ok {
		if p.history.Len() >= prefetchHistory {
			p.history.Clear()
		}
		h = &dirHistory{}
		p.history.Set(dir, h)
	}
	return h
}

// modeFor returns what a listing of dir should fetch.
func (p *prefetcher) modeFor(dir *node) listMode {
	mode := p.access.mode()
	if dir.attr.Size > prefetchMaps {
		mode &^= listMaps // they would evict each other
	}
	if p.c.reads.lowBandwidth() {
		mode &^= listMaps
	}
	if p.c.cfg.Strict || p.c.cfg.Open.Capability.Mode != meta.ReadWrite {
		mode &^= listWrite
	}
	return mode
}

// observe tracks the application's reads of directories. It runs after the
// cache has been tried, and reports whether it took over an unanswered request.
func (p *prefetcher) observe(r *request, body meta.Op) bool {
	switch o := body.(type) {
	case *meta.Lookup:
		return p.observeLookup(r, o)
	case *meta.ReadDir:
		return p.observeReadDir(r, o)
	}
	return false
}

func (p *prefetcher) observeLookup(r *request, o *meta.Lookup) bool {
	p.payDebt(1)
	predicted := p.walk.predicts(o.Parent)
	if r.done && !predicted || !p.ready() {
		return false
	}
	dir := p.c.leases.nodeOf(o.Parent)
	if !p.c.leases.canRead(dir) {
		return false
	}
	if p.walk.predicts(dir.ino) {
		p.enter(dir)
		if p.walk.active() {
			p.listIfNeeded(dir)
		}
	}
	if !r.done {
		p.onMiss(dir)
	}
	defer p.advance()
	l, ok := p.inFlight.Get(dir.ino)
	if !ok || r.done {
		return false
	}
	// A listing that recalls leases may wait for a mount that is down. Only
	// lookups that probably need the same recall wait with it.
	if ino, _, _ := dir.dir.find(o.Name); !l.body.Speculative && ino == 0 {
		return false
	}
	l.wait(r)
	return true
}

// onMiss counts a lookup that the cache could not answer, and lists the directory
// when there have been enough.
func (p *prefetcher) onMiss(dir *node) {
	if _, listing := p.inFlight.Get(dir.ino); listing || dir.attr.Size > uint64(p.c.cfg.MaxNodes/4) {
		return
	}
	h := p.historyOf(dir.ino)
	need := max(missesFirst, int(dir.attr.Size/entriesPerMiss))
	if h.listings > 0 {
		need = max(need, missesAgain) << min(h.listings-1, 16)
	}
	if h.contended && h.listings == 1 && p.modeFor(dir).covers(listWrite) && p.c.leases.canMutate(dir) {
		need = 1 // the application is changing most files, and needs their leases anyway
	}
	if h.misses++; h.misses < need || p.debt >= maxDebt {
		return
	}
	p.current = dir.ino
	// If another mount holds the files, each of these misses has recalled one. The
	// application is working through the directory, so hand it over as ls -l would.
	p.startListing(dir, !h.contended)
}

func (p *prefetcher) observeReadDir(r *request, o *meta.ReadDir) bool {
	if !p.ready() {
		return false
	}
	dir := p.c.leases.nodeOf(o.Dir)
	if !p.c.leases.canRead(dir) {
		return false
	}
	defer p.advance()
	if o.Cookie == 0 {
		p.payDebt(int(dir.attr.Size))
		p.enter(dir)
	}
	if r.done {
		if o.Cookie == 0 && p.walk.active() {
			p.listIfNeeded(dir)
		}
		return false
	}
	if l, ok := p.inFlight.Get(dir.ino); ok && l.body.Speculative {
		l.wait(r)
		return true
	}
	return p.forwardReadDir(r, o)
}

// forwardReadDir sends the application's own ReadDir as a ListDir, which also
// fetches what the application is likely to need next.
func (p *prefetcher) forwardReadDir(r *request, o *meta.ReadDir) bool {
	c := p.c
	dir := c.leases.nodeOf(o.Dir)
	if !o.Plus || dir == nil {
		return false
	}
	mode := p.modeFor(dir)
	body := &meta.ListDir{
		Dir: o.Dir, Cookie: o.Cookie, Limit: o.Limit, Maps: mode.covers(listMaps), Write: mode.covers(listWrite),
	}
	x := &op{body: body, afterSeq: c.log.last, awaited: true}
	x.done = func(res meta.Result, err error) {
		x.body = o
		list, ok := res.(*meta.ListResult)
		if !ok {
			c.onServerReply(r, x, res, err)
			return
		}
		c.onServerReply(r, x, &list.Page, nil)
		p.useMapsAndSubdirs(x, o.Dir, list)
		p.advance()
	}
	r.op = x
	c.log.flushTo = max(c.log.flushTo, x.afterSeq)
	c.ops.submit(x)
	return true
}

// noteFileRead notes a read at the start of a file.
func (p *prefetcher) noteFileRead(ino meta.Ino) { p.noteAccess(&p.access.reads, ino, 0) }

// noteMutation notes removals, renames and attribute changes of inodes that this
// session did not create, or whose write lease it has lost since, as for a snapshot.
func (p *prefetcher) noteMutation(body meta.Op) {
	var dir, ino meta.Ino
	switch o := body.(type) {
	case *meta.Unlink:
		dir, ino = o.Parent, p.c.cache.lastKnownIno(nameKey{o.Parent, o.Name})
	case *meta.Rmdir:
		ino = p.c.cache.lastKnownIno(nameKey{o.Parent, o.Name})
	case *meta.Rename:
		dir, ino = o.OldParent, p.c.cache.lastKnownIno(nameKey{o.OldParent, o.OldName})
	case *meta.SetAttr:
		ino = o.Ino
	}
	if n := p.c.leases.nodeOf(ino); n != nil && (n.createSeq == 0 || n.releasedAfter != 0) {
		p.noteAccess(&p.access.changes, ino, dir)
	}
}

// noteAccess notes the use of a file. If that removes a name, from is its directory.
func (p *prefetcher) noteAccess(t *trend, ino, from meta.Ino) {
	p.payDebt(1)
	ready := p.ready()
	wasActive := t.active()
	t.hit(ino)
	if ready && t.active() {
		p.takeOver(p.c.leases.nodeOf(from))
	}
	if !ready || wasActive || !t.active() {
		return
	}
	if dir := p.c.leases.nodeOf(p.current); p.c.leases.canRead(dir) {
		p.listIfNeeded(dir)
	}
	p.advance()
}

// enter notes that the application has started to use a directory.
func (p *prefetcher) enter(dir *node) {
	p.walk.enter(dir.ino)
	if p.current == dir.ino {
		return
	}
	p.current = dir.ino
	p.access.decay(int(min(dir.attr.Size, trendMaxDecay)))
	p.queueCached(dir)
}

// advance prefetches the directories that the walk reaches next.
func (p *prefetcher) advance() {
	for p.inFlight.Len() < prefetchFlight && p.debt < maxDebt && p.c.ses.leasesValid() && p.c.shutdown == nil {
		ino := p.walk.nextToPrefetch(p.access.mode())
		if ino == 0 {
			return
		}
		if dir := p.c.leases.nodeOf(ino); p.c.leases.canRead(dir) && dir.attr.Size <= prefetchDir {
			p.queueCached(dir)
			p.listIfNeeded(dir)
		}
	}
}

// listIfNeeded lists a directory speculatively, unless that has been tried or the cache
// has everything.
func (p *prefetcher) listIfNeeded(dir *node) {
	if !p.mayList(dir) {
		return
	}
	mode := p.modeFor(dir)
	if h, ok := p.history.Get(dir.ino); ok && h.mode.covers(mode) || p.fullyCached(dir, mode) {
		return
	}
	p.startListing(dir, true)
}

func (p *prefetcher) mayList(dir *node) bool {
	_, listing := p.inFlight.Get(dir.ino)
	return !listing && dir.attrValid && dir.attr.Size <= prefetchMaps && p.debt < maxDebt
}

// takeOver lists a directory in which the application is changing most files, and
// recalls their leases from other mounts. Small ones are left to siblingLeases.
func (p *prefetcher) takeOver(dir *node) {
	if !p.c.leases.canMutate(dir) || dir.attr.Size <= takeoverMin || !p.mayList(dir) {
		return
	}
	h, mode := p.historyOf(dir.ino), p.modeFor(dir)
	if !h.takenOver && mode.covers(listWrite) {
		h.takenOver = true
		if !p.fullyCached(dir, mode) {
			h.parent, h.halfSize = p.c.cache.recent.parentOf(dir.ino), dir.attr.Size/2
			p.startListing(dir, false)
		}
	}
	// An rmdir is likely to follow. Its Acquire would wait until the removals are applied.
	if h.parent != 0 && dir.attr.Size < h.halfSize {
		p.c.leases.acquire(nil, []meta.Grant{{Ino: h.parent, Kind: meta.LeaseWrite}}, func(error) {})
		h.parent = 0
	}
}

// fullyCached reports whether a listing in this mode would bring nothing new.
func (p *prefetcher) fullyCached(dir *node, mode listMode) bool {
	c := p.c
	held := func(n *node) bool {
		return c.leases.canRead(n) && n.attrValid && (n.lease == meta.LeaseWrite || !mode.covers(listWrite))
	}
	if !held(dir) || dir.dir == nil || dir.dir.listedTo != listedAll {
		return false
	}
	all := true
	dir.dir.entries.Scan(func(e *entry) bool {
		if e.valid && e.ino != 0 {
			n := c.leases.nodeOf(e.ino)
			all = held(n) && !(mode.covers(listMaps) && c.reads.shouldPrefetchMap(n))
		}
		return all
	})
	return all
}

// queueCached gives the walk the subdirectories that are in the cache.
func (p *prefetcher) queueCached(dir *node) {
	if dir.dir == nil || dir.attrValid && dir.attr.Nlink == 2 {
		return
	}
	var subdirs []walkDir
	budget := walkDirs
	dir.dir.entries.Scan(func(e *entry) bool {
		if e.valid && e.typ == meta.ModeDir {
			subdirs = p.appendLeased(subdirs, e.ino)
		}
		budget--
		return budget > 0
	})
	p.walk.add(dir.ino, subdirs)
}

// appendLeased adds a directory if a lease on it shows that no other mount writes it.
func (p *prefetcher) appendLeased(list []walkDir, ino meta.Ino) []walkDir {
	if n := p.c.leases.nodeOf(ino); p.c.leases.canRead(n) {
		list = append(list, walkDir{ino: ino, cost: 1 + int(min(n.attr.Size, prefetchDir))})
	}
	return list
}

// startListing starts to list a whole directory.
func (p *prefetcher) startListing(dir *node, speculative bool) {
	mode, h := p.modeFor(dir), p.historyOf(dir.ino)
	if h.takenOver && !speculative && mode.covers(listWrite) {
		mode &^= listMaps // the files are being removed or renamed
	}
	h.mode |= mode
	h.listings++
	p.debt += int(dir.attr.Size)
	h.misses, h.contended = 0, false
	p.requestPage(meta.ListDir{
		Dir: dir.ino, Limit: prefetchPage, Maps: mode.covers(listMaps), Write: mode.covers(listWrite),
		Speculative: speculative,
	})
}

// requestPage requests one page. It waits only for the directory's own log
// records, so cachePage ignores entries that later records change.
func (p *prefetcher) requestPage(body meta.ListDir) {
	c := p.c
	l := &listing{body: &body}
	l.op = &op{body: l.body, afterSeq: max(c.log.lastSeq(body.Dir), c.log.acked)}
	l.op.done = func(res meta.Result, _ error) { p.onPageReply(l, res) }
	p.inFlight.Set(body.Dir, l)
	c.log.flushTo = max(c.log.flushTo, l.op.afterSeq)
	c.ops.submit(l.op)
}

func (l *listing) wait(r *request) {
	l.op.awaited = true
	l.waiters = append(l.waiters, r)
}

// onPageReply handles the reply to requestPage. After an error the waiters send
// their own requests.
func (p *prefetcher) onPageReply(l *listing, res meta.Result) {
	c, ino := p.c, l.body.Dir
	p.inFlight.Delete(ino)
	if list, ok := res.(*meta.ListResult); ok {
		page := &list.Page
		p.cachePage(l, page)
		p.useMapsAndSubdirs(l.op, ino, list)
		if n := len(page.Entries); !page.EOF && n > 0 && c.leases.grantedDir(l.op, ino) != nil && c.shutdown == nil {
			next := *l.body
			next.Cookie = page.Entries[n-1].Cookie
			p.requestPage(next)
		}
	}
	for _, r := range l.waiters {
		body := r.args.(meta.Op)
		if r.done || c.cache.readLocal(r, body) {
			continue
		}
		if o, ok := body.(*meta.ReadDir); !ok || !p.forwardReadDir(r, o) {
			c.callServer(r, body)
		}
	}
	p.advance()
}

// cachePage puts a page that no request has asked for into the cache.
func (p *prefetcher) cachePage(l *listing, page *meta.DirResult) {
	c, o := p.c, l.op
	if granted := len(o.grants) - 1; c.leases.grantedNode(o, l.body.Dir) != nil && 2*granted < len(page.Entries) {
		p.historyOf(l.body.Dir).contended = true
		p.walk.pause(prefetchPause)
	}
	var current []meta.Grant
	for _, g := range o.grants {
		if n := c.leases.nodeOf(g.Ino); n != nil && (n.lastSeq <= o.afterSeq || g.Ino == l.body.Dir) {
			current = append(current, g)
		}
	}
	o.grants = current
	c.cache.cacheDirPage(o, l.body.ReadDir(), page)
	for i := range page.Entries {
		c.pins.pinFromReply(page.Entries[i].Attr.Ino, false)
	}
}

// useMapsAndSubdirs caches the extent maps of a page whose entries are cached
// already, and gives its subdirectories to the walk.
func (p *prefetcher) useMapsAndSubdirs(o *op, dir meta.Ino, list *meta.ListResult) {
	c := p.c
	var ahead blockPrefetch
	for i := range list.Maps {
		m := &list.Maps[i]
		n := c.leases.nodeOf(m.Attr.Ino)
		if n != nil && n.grantedBy == o.id && c.reads.cacheListedMap(o, n, m) {
			ahead.add(m)
		}
	}
	if len(ahead.pieces) > 0 {
		c.emit(Prefetch{Pieces: ahead.pieces})
		p.walk.charge(dir, ahead.bytes/bytesPerEntry)
	}
	var subdirs []walkDir
	for i := range list.Page.Entries {
		if a := &list.Page.Entries[i].Attr; a.IsDir() {
			subdirs = p.appendLeased(subdirs, a.Ino)
		}
	}
	p.walk.add(dir, subdirs)
}

// siblingLeases returns more files of a directory to acquire together with one that is
// being removed or renamed. The batch grows with the number of such files so far.
func (p *prefetcher) siblingLeases(dir *node, name string) (list []meta.Grant) {
	c, from, limit := p.c, dir.dir.get(name), p.access.leaseBatch()
	if from == nil || limit == 0 {
		return nil
	}
	budget := siblingScanLimit
	visit := func(e *entry) bool {
		if budget--; budget < 0 || len(list) == limit {
			return false
		}
		if !e.valid || e.ino == 0 || e.typ == meta.ModeDir || e == from {
			return true
		}
		n := c.leases.nodeOf(e.ino)
		if n != nil && n.attrValid && n.attr.Nlink == 1 && n.lease != meta.LeaseWrite &&
			n.recalls == 0 && n.mutating == 0 && n.readExtra().refusedUntil <= c.now {
			list = append(list, meta.Grant{Ino: e.ino, Kind: meta.LeaseWrite})
		}
		return true
	}
	dir.dir.entries.Ascend(from, visit) // the order of rm -r
	dir.dir.entries.Descend(from, visit)
	return list
}
