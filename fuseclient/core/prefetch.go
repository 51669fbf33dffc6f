package core

import (
	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

const (
	prefetchPage   = 1024      // entries per ListDir
	prefetchFlight = 8         // listings in flight for a walk
	prefetchDir    = 2048      // entries of the largest directory that a walk lists ahead
	prefetchMaps   = 4096      // entries of the largest directory whose maps are fetched
	prefetchIdle   = Time(5e9) // the history is dropped after so long without use
	prefetchPause  = 32        // directories without prefetching after one that another mount writes
	prefetchKnown  = 8192      // directories in the history

	missesFirst    = 3   // lookups that miss before a directory is listed
	missesAgain    = 16  // and before it is listed again; doubles each time
	entriesPerMiss = 256 // a large directory needs one miss for so many entries

	// Listings run up a debt of entries, which the application's operations pay off. So
	// random access to a large tree cannot make each lookup wait for a whole directory.
	maxDebt       = 2 * walkWindow
	entriesPerUse = 4

	siblingLooks = 8192 // entries examined for one batch of write leases
)

// prefetcher fills the inode cache a directory at a time: after a few lookups
// that missed, and ahead of a tree walk. It only adds to the cache, under the
// leases that replies grant, so requests are answered by the usual rules.
type prefetcher struct {
	c       *Client
	enabled bool // the servers support ListDir

	walk    walk
	access  access
	history btree.Map[meta.Ino, *dirHistory]
	flight  btree.Map[meta.Ino, *listing]
	current meta.Ino // the directory entered last
	usedAt  Time
	debt    int
}

// dirHistory is what the prefetcher has tried in a directory.
type dirHistory struct {
	mode      listMode // of the listings so far
	listings  int
	misses    int  // since the last listing
	contended bool // the last listing was denied leases on most files
}

// listing is a ListDir in flight.
type listing struct {
	op      *op
	body    *meta.ListDir
	waiters []*request // lookups and listings of the directory
}

// ready reports whether prefetching is possible, and drops a stale history.
func (p *prefetcher) ready() bool {
	c := p.c
	if c.now-p.usedAt > prefetchIdle {
		p.walk, p.access, p.current, p.debt = walk{}, access{}, 0, 0
		p.history.Clear()
	}
	p.usedAt = c.now
	return p.enabled && !c.cfg.NoLeases && c.ses.valid() && c.shutdown == nil
}

// used notes that the application has worked with n entries.
func (p *prefetcher) used(n int) { p.debt = max(0, p.debt-n*entriesPerUse) }

func (p *prefetcher) historyOf(dir meta.Ino) *dirHistory {
	h, ok := p.history.Get(dir)
	if !ok {
		if p.history.Len() >= prefetchKnown {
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
	if p.c.cfg.Strict || p.c.cfg.Open.Capability.Mode != meta.ReadWrite {
		mode &^= listWrite
	}
	return mode
}

// observe follows the application's reads of directories. It runs after the cache
// has been tried, and reports whether it took over a request without an answer.
func (p *prefetcher) observe(r *request, body meta.Op) bool {
	switch o := body.(type) {
	case *meta.Lookup:
		return p.lookup(r, o)
	case *meta.ReadDir:
		return p.readDir(r, o)
	}
	return false
}

func (p *prefetcher) lookup(r *request, o *meta.Lookup) bool {
	p.used(1)
	predicted := p.walk.predicts(o.Parent)
	if r.done && !predicted || !p.ready() {
		return false
	}
	dir := p.c.leases.nodeOf(o.Parent)
	if !p.c.leases.readable(dir) {
		return false
	}
	if p.walk.predicts(dir.ino) {
		p.enter(dir)
		if p.walk.active() {
			p.complete(dir)
		}
	}
	if !r.done {
		p.missed(dir)
	}
	defer p.advance()
	l, ok := p.flight.Get(dir.ino)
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

// missed counts a lookup that the cache could not answer, and lists the directory
// when there have been enough.
func (p *prefetcher) missed(dir *node) {
	if _, listing := p.flight.Get(dir.ino); listing || dir.attr.Size > uint64(p.c.cfg.MaxNodes/4) {
		return
	}
	h := p.historyOf(dir.ino)
	need := max(missesFirst, int(dir.attr.Size/entriesPerMiss))
	if h.listings > 0 {
		need = max(need, missesAgain) << min(h.listings-1, 16)
	}
	if h.misses++; h.misses < need || p.debt >= maxDebt {
		return
	}
	p.current = dir.ino
	// If another mount holds the files, each of these misses has recalled one. The
	// application is working through the directory, so hand it over as ls -l would.
	p.list(dir, !h.contended)
}

func (p *prefetcher) readDir(r *request, o *meta.ReadDir) bool {
	if !p.ready() {
		return false
	}
	dir := p.c.leases.nodeOf(o.Dir)
	if !p.c.leases.readable(dir) {
		return false
	}
	defer p.advance()
	if o.Cookie == 0 {
		p.used(int(dir.attr.Size))
		p.enter(dir)
	}
	if r.done {
		if o.Cookie == 0 && p.walk.active() {
			p.complete(dir)
		}
		return false
	}
	if l, ok := p.flight.Get(dir.ino); ok && l.body.Speculative {
		l.wait(r)
		return true
	}
	return p.forward(r, o)
}

// forward sends the application's own listing, and fetches with it what the
// application is likely to need next.
func (p *prefetcher) forward(r *request, o *meta.ReadDir) bool {
	c := p.c
	dir := c.leases.nodeOf(o.Dir)
	if !o.Plus || dir == nil {
		return false
	}
	mode := p.modeFor(dir)
	body := &meta.ListDir{Dir: o.Dir, Cookie: o.Cookie, Limit: o.Limit, Maps: mode.covers(listMaps), Write: mode.covers(listWrite)}
	x := &op{body: body, after: c.log.last, forReq: true}
	x.done = func(res meta.Result, err error) {
		x.body = o
		list, ok := res.(*meta.ListResult)
		if !ok {
			c.called(r, x, res, err)
			return
		}
		c.called(r, x, &list.Page, nil)
		p.received(x, o.Dir, list)
		p.advance()
	}
	r.op = x
	c.log.want = max(c.log.want, x.after)
	c.ops.submit(x)
	return true
}

// fileRead notes a read at the start of a file.
func (p *prefetcher) fileRead(ino meta.Ino) { p.note(&p.access.reads, ino) }

// changing notes removals and attribute changes of inodes that this session did
// not create.
func (p *prefetcher) changing(body meta.Op) {
	var ino meta.Ino
	switch o := body.(type) {
	case *meta.Unlink:
		ino = p.c.cache.named(nameKey{o.Parent, o.Name})
	case *meta.Rmdir:
		ino = p.c.cache.named(nameKey{o.Parent, o.Name})
	case *meta.SetAttr:
		ino = o.Ino
	}
	if n := p.c.leases.nodeOf(ino); n != nil && n.born == 0 {
		p.note(&p.access.changes, ino)
	}
}

func (p *prefetcher) note(t *trend, ino meta.Ino) {
	p.used(1)
	ready := p.ready()
	held := t.holds()
	t.note(ino)
	if !ready || held || !t.holds() {
		return
	}
	if dir := p.c.leases.nodeOf(p.current); p.c.leases.readable(dir) {
		p.complete(dir)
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
	p.access.pass(int(min(dir.attr.Size, trendFade)))
	p.queueCached(dir)
}

// advance prefetches the directories that the walk reaches next.
func (p *prefetcher) advance() {
	for p.flight.Len() < prefetchFlight && p.debt < maxDebt && p.c.ses.valid() && p.c.shutdown == nil {
		ino := p.walk.next(p.access.mode())
		if ino == 0 {
			return
		}
		if dir := p.c.leases.nodeOf(ino); p.c.leases.readable(dir) && dir.attr.Size <= prefetchDir {
			p.queueCached(dir)
			p.complete(dir)
		}
	}
}

// complete lists a directory speculatively, unless that has been tried or the cache
// has everything.
func (p *prefetcher) complete(dir *node) {
	if _, listing := p.flight.Get(dir.ino); listing || !dir.attrOK || dir.attr.Size > prefetchMaps || p.debt >= maxDebt {
		return
	}
	mode := p.modeFor(dir)
	if h, ok := p.history.Get(dir.ino); ok && h.mode.covers(mode) || p.cached(dir, mode) {
		return
	}
	p.list(dir, true)
}

// cached reports whether a listing in this mode would bring nothing new.
func (p *prefetcher) cached(dir *node, mode listMode) bool {
	c := p.c
	held := func(n *node) bool {
		return c.leases.readable(n) && n.attrOK && (n.lease == meta.LeaseWrite || !mode.covers(listWrite))
	}
	if !held(dir) || dir.dir == nil || dir.dir.listed != listedAll {
		return false
	}
	all := true
	dir.dir.names.Scan(func(e *entry) bool {
		if e.known && e.ino != 0 {
			n := c.leases.nodeOf(e.ino)
			all = held(n) && !(mode.covers(listMaps) && c.reads.worthAhead(n))
		}
		return all
	})
	return all
}

// queueCached gives the walk the subdirectories that are in the cache.
func (p *prefetcher) queueCached(dir *node) {
	if dir.dir == nil || dir.attrOK && dir.attr.Nlink == 2 {
		return
	}
	var subdirs []walkDir
	looks := walkDirs
	dir.dir.names.Scan(func(e *entry) bool {
		if e.known && e.typ == meta.ModeDir {
			subdirs = p.appendLeased(subdirs, e.ino)
		}
		looks--
		return looks > 0
	})
	p.walk.add(dir.ino, subdirs)
}

// appendLeased adds a directory if a lease on it shows that no other mount writes it.
func (p *prefetcher) appendLeased(list []walkDir, ino meta.Ino) []walkDir {
	if n := p.c.leases.nodeOf(ino); p.c.leases.readable(n) {
		list = append(list, walkDir{ino: ino, cost: 1 + int(min(n.attr.Size, prefetchDir))})
	}
	return list
}

// list starts to list a whole directory.
func (p *prefetcher) list(dir *node, speculative bool) {
	mode, h := p.modeFor(dir), p.historyOf(dir.ino)
	h.mode |= mode
	h.listings++
	p.debt += int(dir.attr.Size)
	h.misses, h.contended = 0, false
	p.send(meta.ListDir{
		Dir: dir.ino, Limit: prefetchPage, Maps: mode.covers(listMaps), Write: mode.covers(listWrite), Speculative: speculative,
	})
}

// send requests one page. It waits only for the directory's own log records:
// entries with later ones are ignored in the reply.
func (p *prefetcher) send(body meta.ListDir) {
	c := p.c
	l := &listing{body: &body}
	l.op = &op{body: l.body, after: max(c.log.lastSeq(body.Dir), c.log.acked)}
	l.op.done = func(res meta.Result, _ error) { p.listed(l, res) }
	p.flight.Set(body.Dir, l)
	c.log.want = max(c.log.want, l.op.after)
	c.ops.submit(l.op)
}

func (l *listing) wait(r *request) {
	l.op.forReq = true
	l.waiters = append(l.waiters, r)
}

// listed takes the reply to send. After an error the waiters ask for themselves.
func (p *prefetcher) listed(l *listing, res meta.Result) {
	c, ino := p.c, l.body.Dir
	p.flight.Delete(ino)
	if list, ok := res.(*meta.ListResult); ok {
		page := &list.Page
		p.learn(l, page)
		p.received(l.op, ino, list)
		if n := len(page.Entries); !page.EOF && n > 0 && c.leases.grantOf(l.op, ino) != nil && c.shutdown == nil {
			next := *l.body
			next.Cookie = page.Entries[n-1].Cookie
			p.send(next)
		}
	}
	for _, r := range l.waiters {
		body := r.what.(meta.Op)
		if r.done || c.cache.readLocal(r, body) {
			continue
		}
		if o, ok := body.(*meta.ReadDir); !ok || !p.forward(r, o) {
			c.call(r, body)
		}
	}
	p.advance()
}

// learn puts a page that no request has asked for into the cache.
func (p *prefetcher) learn(l *listing, page *meta.DirResult) {
	c, o := p.c, l.op
	if granted := len(o.grants) - 1; c.leases.grantOf(o, l.body.Dir) != nil && 2*granted < len(page.Entries) {
		p.historyOf(l.body.Dir).contended = true
		p.walk.pause(prefetchPause)
	}
	var current []meta.Grant
	for _, g := range o.grants {
		if n := c.leases.nodeOf(g.Ino); n != nil && (n.seq <= o.after || g.Ino == l.body.Dir) {
			current = append(current, g)
		}
	}
	o.grants = current
	c.cache.learnPage(o, l.body.ReadDir(), page)
	for i := range page.Entries {
		c.pins.pinned(page.Entries[i].Attr.Ino, false)
	}
}

// received keeps the maps of a page whose entries are in the cache, and gives its
// subdirectories to the walk.
func (p *prefetcher) received(o *op, dir meta.Ino, list *meta.ListResult) {
	c := p.c
	var ahead blockPrefetch
	for i := range list.Maps {
		m := &list.Maps[i]
		n := c.leases.nodeOf(m.Attr.Ino)
		if n != nil && n.granted == o.id && n.seq <= o.after && o.id > n.changed && c.reads.worthAhead(n) && n.attr.DataVersion == m.Attr.DataVersion {
			c.reads.keepMap(n.ino, m, 0, meta.MaxSize)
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

// siblings returns more files of a directory to acquire together with one that is
// being removed. The batch grows with the number of files removed so far.
func (p *prefetcher) siblings(dir *node, name string) (list []meta.Grant) {
	c, from, limit := p.c, dir.dir.get(name), p.access.leaseBatch()
	if from == nil || limit == 0 {
		return nil
	}
	looks := siblingLooks
	visit := func(e *entry) bool {
		if looks--; looks < 0 || len(list) == limit {
			return false
		}
		if !e.known || e.ino == 0 || e.typ == meta.ModeDir || e == from {
			return true
		}
		n := c.leases.nodeOf(e.ino)
		if n != nil && n.attrOK && n.attr.Nlink == 1 && n.lease != meta.LeaseWrite && n.recalls == 0 && n.mutating == 0 && n.peek().refused <= c.now {
			list = append(list, meta.Grant{Ino: e.ino, Kind: meta.LeaseWrite})
		}
		return true
	}
	dir.dir.names.Ascend(from, visit) // the order of rm -r
	dir.dir.names.Descend(from, visit)
	return list
}
