package core

import "agentdrive/metaserver/meta"

// fetch is a listing that the prefetcher has sent.
type fetch struct {
	op     *op
	body   *meta.ListTree
	mode   listMode
	payer  listMode // the part of mode for which it was sent
	misses []miss   // the requests for which it was sent
}

// start sends a fetch of the frontier's directories.
func (p *prefetcher) start(f *frontier, misses []miss) {
	p.send(&fetch{mode: f.mode, payer: f.payer, misses: misses, body: &meta.ListTree{
		Dirs: f.dirs, Budget: uint32(f.budget), Maps: f.mode.covers(listMaps), Write: f.mode.covers(listWrite), Recall: f.recall,
		FileIDs: p.c.cfg.SharedFiles != nil && p.version >= meta.GateFileIDs,
	}})
}

// send submits a fetch. It waits only for the log records of the first directory, so cachePage
// ignores whatever later records change.
func (p *prefetcher) send(f *fetch) {
	c, first := p.c, f.body.Dirs[0]
	f.op = &op{body: f.body, afterSeq: max(c.log.lastSeq(first.Ino), c.log.acked), awaited: len(f.misses) > 0}
	if p.version < meta.GateListTree { // older servers list one directory at a time
		f.op.body = &meta.ListDir{
			Dir: first.Ino, Cookie: first.Cookie, Limit: namesPerPage, Maps: f.body.Maps, Write: f.body.Write, Speculative: !f.body.Recall,
		}
	}
	f.op.done = func(res meta.Result, _ error) { p.onReply(f, res) }
	p.fetch = f
	c.log.flushTo = max(c.log.flushTo, f.op.afterSeq)
	c.ops.submit(f.op)
}

// pages returns the pages of a reply, of which there are none after an error.
func (f *fetch) pages(res meta.Result, c *Client) []meta.TreePage {
	switch res := res.(type) {
	case *meta.TreeResult:
		return res.Pages
	case *meta.ListResult:
		first := f.body.Dirs[0]
		granted := c.leases.grantedNode(f.op, first.Ino) != nil
		return []meta.TreePage{{Dir: first.Ino, Cookie: first.Cookie, Granted: granted, ListResult: *res}}
	}
	return nil
}

// onReply caches a reply, and answers the requests that waited. Those for which the fetch was sent go
// to the servers if it has not helped them, unless it continues with another page.
func (p *prefetcher) onReply(f *fetch, res meta.Result) {
	p.fetch = nil
	pages := f.pages(res, p.c)
	if len(pages) == 0 {
		clear(p.allowance[:])
	}
	p.cachePages(f, pages)
	failed := unanswered(f.misses)
	p.waiting = unanswered(p.waiting)
	if next := p.nextPage(f, pages); next != nil {
		next.misses, failed = failed, nil
		p.send(next)
	}
	if p.fetch != nil && len(p.waiting) > 0 {
		p.fetch.op.awaited = true
	}
	for _, m := range failed {
		m.fail()
	}
}

// unanswered tries the cache again for each request, and returns those that still miss.
func unanswered(misses []miss) (left []miss) {
	for _, m := range misses {
		if !m.retry() {
			left = append(left, m)
		}
	}
	return left
}

// nextPage returns the fetch that continues an unfinished directory, or nil.
func (p *prefetcher) nextPage(f *fetch, pages []meta.TreePage) *fetch {
	if len(pages) == 0 || !p.isPossible() {
		return nil
	}
	last := &pages[len(pages)-1]
	entries, dir := last.Page.Entries, p.c.leases.nodeOf(last.Dir)
	if last.Page.EOF || len(entries) == 0 || !p.c.leases.canRead(dir) || !last.Granted && !f.op.ownsDir {
		return nil
	}
	if !dir.attrValid || !p.fitsCache(dir) { // the frontier includes directories whose size it does not know
		return nil
	}
	body := *f.body
	body.Dirs = []meta.TreeDir{{Ino: last.Dir, Cookie: entries[len(entries)-1].Cookie}}
	return &fetch{body: &body, mode: f.mode, payer: f.payer}
}

// cachePages caches what a reply grants, and charges the allowances for it.
func (p *prefetcher) cachePages(f *fetch, pages []meta.TreePage) {
	granted := make(map[meta.Ino]meta.LeaseKind, len(f.op.grants))
	for _, g := range f.op.grants {
		granted[g.Ino] = g.Kind
	}
	var blocks blockPrefetch
	listed, refused := 0, 0
	for i := range pages {
		page := &pages[i]
		denied := p.cachePage(f, page, granted, &blocks)
		listed, refused = listed+len(page.Page.Entries), refused+denied
		h := p.historyOf(page.Dir)
		if page.Cookie == 0 && (f.body.Recall || 2*denied <= len(page.Page.Entries)) {
			h.listed, h.listings, h.misses = h.listed|f.mode, h.listings+1, 0
		}
	}
	if len(blocks.pieces) > 0 {
		p.c.emit(Prefetch{Pieces: blocks.pieces})
	}
	if 2*refused > listed {
		if p.contested { // even recalls do not help
			clear(p.allowance[:])
		}
		p.contested = true
	}
}

// cachePage caches one page, and returns how many of its entries were not granted.
func (p *prefetcher) cachePage(f *fetch, page *meta.TreePage, granted map[meta.Ino]meta.LeaseKind, blocks *blockPrefetch) (denied int) {
	c, first := p.c, page.Dir == f.body.Dirs[0].Ino
	unchanged := func(n *node) bool { return n != nil && n.lastSeq <= f.op.afterSeq }
	// o stands for the reply as far as it is valid for this page.
	o := &op{id: f.op.id, body: f.op.body, afterSeq: f.op.afterSeq, ownsDir: f.op.ownsDir && first}
	if page.Granted && (first || unchanged(c.leases.nodeOf(page.Dir))) {
		o.grants = append(o.grants, meta.Grant{Ino: page.Dir, Kind: granted[page.Dir]})
	}
	p.charge(f, &meta.Attr{})
	for i := range page.Page.Entries {
		a := &page.Page.Entries[i].Attr
		p.charge(f, a)
		switch n := c.leases.nodeOf(a.Ino); {
		case granted[a.Ino] == meta.LeaseNone && !c.leases.canRead(n):
			denied++
		case granted[a.Ino] > meta.LeaseNone && unchanged(n):
			o.grants = append(o.grants, meta.Grant{Ino: a.Ino, Kind: granted[a.Ino]})
			if !n.attrValid {
				n.prefetched |= listNames
			}
			n.prefetched |= f.mode & listWrite
		}
	}
	c.cache.cacheDirPage(o, &meta.ReadDir{Dir: page.Dir, Cookie: page.Cookie}, &page.Page)
	for i := range page.Page.Entries {
		c.pins.pinFromReply(&page.Page.Entries[i].Attr, false)
	}
	for _, l := range page.Links {
		if n := c.leases.nodeOf(l.Ino); c.leases.canRead(n) { // a target never changes
			n.editExtra().target = l.Target
		}
	}
	c.reads.cacheFileIDs(o, page)
	for i := range page.Maps {
		m := &page.Maps[i]
		if n := c.leases.nodeOf(m.Attr.Ino); n != nil && n.grantedBy == o.id && c.reads.cacheListedMap(o, n, m) {
			n.prefetched |= listMaps
			blocks.add(m)
		}
	}
	c.reads.shareMaps(page)
	return denied
}

// charge takes the cost of an entry from the allowance of each mode in which it was fetched. A large
// directory can cost more than the allowance of the mode for which it was fetched, and leaves a debt.
func (p *prefetcher) charge(f *fetch, a *meta.Attr) {
	if f.payer == listNames {
		p.loss++
	}
	for _, mode := range listModes {
		if !f.mode.covers(mode) {
			continue
		}
		cost := meta.EntryCost(a, mode == listMaps)
		p.lead[mode] += cost
		if mode != f.payer {
			cost = min(cost, max(p.allowance[mode], 0))
		}
		p.allowance[mode] -= cost
	}
}
