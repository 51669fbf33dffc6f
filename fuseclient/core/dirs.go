package core

import (
	"cmp"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// listedAll is the value of directory.listedTo when the listing is complete.
const listedAll = ^uint64(0)

// inodeCache answers requests from the entries, listings and attributes that
// leases cover, and updates them from replies and mutations. The cached state
// is stored in the nodes of the lease table.
type inodeCache struct {
	c        *Client
	recent   recentNames
	removals removals
	statFS   statFSCache

	servesKernel bool // it has had a GetAccess; other callers rely on the attributes of a Lookup
	looksUpFiles bool // the servers know meta.LookupFile and meta.FindAbsent
	absent       absentNames
}

// entry is the cached state of one name in a directory. The fields are laid out
// to fit 64 bytes.
type entry struct {
	cookie     uint64
	name       string
	ino        meta.Ino // 0 for a negative entry; kept while invalid, as the kernel may reference it
	typ        uint32   // type bits
	valid      bool     // if false, the name may have changed and must be looked up
	mutating   int32    // this client's unanswered synchronous mutations of the name
	recalls    int32    // unacknowledged recalls of the name
	until      Time     // when the kernel's cached entry expires
	epoch      uint32   // epoch in which that timeout was issued
	invalToken uint32   // low bits of the last Invalidate before that
}

// directory caches the entries of one directory, in cookie order. A name that
// has no entry and whose cookie is at most listedTo is known not to exist.
type directory struct {
	cookies   *cookieCache
	entries   *btree.BTreeG[*entry]
	listedTo  uint64
	misses    int  // lookups that the cache could not answer
	negatives int  // negative entries created; see maxNegativeEntries
	until     Time // when the last entry timeout in this directory expires
	// negUntil is when the kernel's untracked negative entries expire.
	negUntil Time
	negEpoch uint32

	journaled      bool // see NamesCached
	inheritedUntil Time // see hasInheritedEntries

	group uint64 // locality group for inodes created locally; 0 if there is none yet
	slot  uint32 // next free slot in the group
}

// cookieCache remembers the cookies of the last few names. Each costs a hash,
// and one request needs the same ones several times.
type cookieCache struct {
	last [4]struct {
		name   string
		cookie uint64
	}
	next int
	key  entry // scratch key for B-tree lookups
}

// keyFor returns the B-tree key of a name. It is valid until the next call.
func (m *cookieCache) keyFor(name string) *entry {
	m.key.name = name
	for i := range m.last {
		if m.last[i].name == name {
			m.key.cookie = m.last[i].cookie
			return &m.key
		}
	}
	m.key.cookie = meta.NameCookie(name)
	m.last[m.next].name, m.last[m.next].cookie = name, m.key.cookie
	m.next = (m.next + 1) % len(m.last)
	return &m.key
}

// keyAt returns the B-tree key at which a listing from cookie starts.
func (m *cookieCache) keyAt(cookie uint64) *entry {
	m.key.name, m.key.cookie = "", cookie
	return &m.key
}

func newDirectory(cookies *cookieCache) *directory {
	return &directory{cookies: cookies, entries: btree.NewBTreeGOptions(func(a, b *entry) bool {
		if a.cookie != b.cookie {
			return a.cookie < b.cookie
		}
		return cmp.Less(a.name, b.name)
	}, btree.Options{NoLocks: true, Degree: 16})}
}

// ensureDir returns n's directory cache, creating it if necessary.
func (ic *inodeCache) ensureDir(n *node) *directory {
	if n.dir == nil {
		n.dir = newDirectory(&ic.c.leases.cookies)
	}
	return n.dir
}

// get returns the entry of a name, or nil.
func (d *directory) get(name string) *entry {
	if d == nil {
		return nil
	}
	e, _ := d.entries.Get(d.cookies.keyFor(name))
	return e
}

// ensureEntry returns the entry of a name, creating an invalid one if
// necessary.
func (d *directory) ensureEntry(name string) *entry {
	k := d.cookies.keyFor(name)
	if e, ok := d.entries.Get(k); ok {
		return e
	}
	e := &entry{cookie: k.cookie, name: name}
	d.entries.Set(e)
	return e
}

// find looks a name up. ino is 0 if the name does not exist, and known is false
// if the cache cannot tell.
func (d *directory) find(name string) (ino meta.Ino, typ uint32, known bool) {
	if d == nil {
		return 0, 0, false
	}
	k := d.cookies.keyFor(name)
	if e, ok := d.entries.Get(k); ok {
		if !e.valid {
			return 0, 0, false
		}
		return e.ino, e.typ, true
	}
	return 0, 0, k.cookie <= d.listedTo
}

// set records the result of this client's own change of a name.
func (d *directory) set(name string, ino meta.Ino, typ uint32) {
	e := d.ensureEntry(name)
	e.valid, e.ino, e.typ = true, ino, typ&meta.ModeType
	d.removeIfRedundant(e)
}

// fill caches what a reply says about a name, unless the cache has an answer
// already, which is at least as new.
func (d *directory) fill(name string, ino meta.Ino, typ uint32) {
	k := d.cookies.keyFor(name)
	e, ok := d.entries.Get(k)
	switch {
	case !ok && k.cookie <= d.listedTo:
		return // known not to exist
	case !ok:
		e = &entry{cookie: k.cookie, name: name}
		d.entries.Set(e)
	case e.valid || e.mutating > 0 || e.recalls > 0:
		return
	}
	e.valid, e.ino, e.typ = true, ino, typ&meta.ModeType
	d.removeIfRedundant(e)
}

// removeIfRedundant removes an entry if find would give the same result without
// it and nothing else needs it.
func (d *directory) removeIfRedundant(e *entry) {
	if e.mutating > 0 || e.recalls > 0 {
		return
	}
	if e.valid && e.ino == 0 && e.cookie <= d.listedTo && e.until == 0 ||
		!e.valid && e.ino == 0 && e.cookie > d.listedTo && e.until == 0 {
		d.entries.Delete(e)
	}
}

// fillPage caches one page of a listing, which has all names with cookies in
// (from, to].
func (d *directory) fillPage(from, to uint64, list []meta.DirEntry) {
	var invalid []*entry
	d.entries.Ascend(d.cookies.keyAt(from+1), func(e *entry) bool {
		if e.cookie > to {
			return false
		}
		if !e.valid && e.mutating == 0 && e.recalls == 0 {
			invalid = append(invalid, e)
		}
		return true
	})
	for i := range list {
		d.fill(list[i].Name, list[i].Attr.Ino, list[i].Attr.Mode)
	}
	if from <= d.listedTo && to > d.listedTo {
		d.listedTo = to
	}
	for _, e := range invalid {
		if !e.valid {
			e.valid, e.ino = true, 0
			d.removeIfRedundant(e)
		}
	}
}

// dropEntries invalidates all entries. It keeps the record of the kernel's
// cache timeouts.
func (d *directory) dropEntries() {
	d.listedTo, d.misses, d.negatives = 0, 0, 0
	var all []*entry
	d.entries.Scan(func(e *entry) bool { all = append(all, e); return true })
	for _, e := range all {
		e.valid = false
		if e.mutating == 0 && e.recalls == 0 && e.until == 0 {
			d.entries.Delete(e)
		}
	}
}

// clearRecalls resets the recall count of every entry.
func (d *directory) clearRecalls() {
	d.entries.Scan(func(e *entry) bool { e.recalls = 0; return true })
}

// inUse reports whether the directory must be kept even without a lease, for a
// kernel cache timeout or a blocked entry.
func (d *directory) inUse(now Time) bool {
	if d.until > now {
		return true
	}
	busy := false
	d.entries.Scan(func(e *entry) bool {
		busy = e.mutating > 0 || e.recalls > 0
		return !busy
	})
	return busy
}

// kernelCaches reports whether the kernel may still cache an entry.
func (ic *inodeCache) kernelCaches(e *entry) bool {
	return e.until > ic.c.now && e.epoch >= ic.c.inval.epochs.completed
}

// kernelCachesNegatives is kernelCaches for the untracked negative entries of a
// directory.
func (ic *inodeCache) kernelCachesNegatives(d *directory) bool {
	return d != nil && d.negUntil > ic.c.now && d.negEpoch >= ic.c.inval.epochs.completed
}

// lookupLocal answers a Lookup from the cache, if it can.
func (ic *inodeCache) lookupLocal(r *request, o *meta.Lookup) (done bool) {
	p := ic.c.leases.nodeOf(o.Parent)
	if rules.CheckName(o.Name) != nil || p != nil && ic.nameChanging(p, o.Name) {
		return false
	}
	if !ic.c.leases.canRead(p) {
		return ic.lookupHeld(r, o)
	}
	ino, _, known := p.dir.find(o.Name)
	if !known {
		return ic.lookupHeld(r, o)
	}
	if ino == 0 {
		ic.c.leases.touchNode(p)
		ic.c.answerCached(r, nil, errNoEntry, Cache{Entry: ic.c.inval.issueNameTimeout(p, o.Name)}, nil)
		return true
	}
	n := ic.c.leases.nodeOf(ino)
	pn, _ := ic.c.pins.table.Get(ino)
	var attr meta.Attr
	switch {
	case n == nil || !pn.isHeld():
		return false
	case ic.c.leases.canRead(n) && n.attrValid:
		attr = ic.c.wb.withLocalWrites(n.attr)
	case ic.servesKernel && n.readExtra().access != nil: // they get no timeout, so a stat asks again
		attr = *n.extra.access
	default:
		return false
	}
	ic.c.leases.touchNode(p)
	ic.c.leases.touchNode(n)
	n.parent = p.ino
	ic.c.prefetch.noteUse(n, listNames)
	ic.c.pins.pinLocal(ino)
	res := &meta.EntryResult{Attr: attr}
	ic.c.answerCached(r, res, nil, Cache{
		Entry: ic.c.inval.issueNameTimeout(p, o.Name), Attr: ic.c.inval.issueAttrTimeout(n),
	}, nil)
	return true
}

// lookupHeld answers a Lookup in a directory that has no lease, such as one
// that several mounts change. It can do so if the name was seen to refer to an
// inode whose lease has been held ever since, because a session that renames,
// removes or replaces the name must recall that lease first. So paths through a
// contended directory do not cost a round trip each. The name is still looked
// up every heldNameTimeout, in case the directory can be leased again.
func (ic *inodeCache) lookupHeld(r *request, o *meta.Lookup) (done bool) {
	k := nameKey{o.Parent, o.Name}
	ino := ic.recent.byName[k]
	n := ic.c.leases.nodeOf(ino)
	pn, _ := ic.c.pins.table.Get(ino)
	if ino == 0 || !ic.c.leases.canRead(n) || !n.readExtra().heldName.matches(k, ic.c.now) || n.recalls > 0 ||
		!n.attrValid || !pn.isHeld() {
		return false
	}
	ic.c.leases.touchNode(n)
	ic.c.pins.pinLocal(ino)
	ic.c.answerCached(r, &meta.EntryResult{Attr: ic.c.wb.withLocalWrites(n.attr)}, nil,
		Cache{Attr: ic.c.inval.issueAttrTimeout(n)}, nil)
	return true
}

// noteHeldName records the name of an inode if a reply granted the inode but
// not its directory; see lookupHeld.
func (ic *inodeCache) noteHeldName(o *op, parent meta.Ino, name string, ino meta.Ino) {
	n := ic.c.leases.grantedNode(o, ino)
	if n == nil || n.mutating > 0 || n.recalls > 0 || o.body.Kind().IsRead() && o.id <= n.changedAfter {
		return
	}
	n.dropHeldName()
	if ic.c.leases.grantedNode(o, parent) == nil {
		n.editExtra().heldName = &heldName{nameKey{parent, name}, ic.c.now + heldNameTimeout}
	}
}

// nameChanging reports whether this client has a synchronous mutation of the
// name in flight.
func (ic *inodeCache) nameChanging(p *node, name string) bool {
	e := p.dir.get(name)
	return e != nil && e.mutating > 0
}

// readDirLocal answers a ReadDir from the cache, up to the first gap in the
// cached listing.
func (ic *inodeCache) readDirLocal(r *request, o *meta.ReadDir) (done bool) {
	p := ic.c.leases.nodeOf(o.Dir)
	if !ic.c.leases.canRead(p) || p.dir == nil || o.Cookie >= p.dir.listedTo && p.dir.listedTo != listedAll {
		return false
	}
	res, list, gap := ic.listLocal(p.dir, o)
	if gap && len(res.Entries) == 0 {
		return false
	}
	ic.c.leases.touchNode(p)
	var timeouts []Cache
	if o.Plus {
		timeouts = make([]Cache, len(res.Entries))
	}
	for i := range res.Entries {
		e := &res.Entries[i]
		n := ic.c.leases.nodeOf(e.Attr.Ino)
		ic.c.prefetch.noteUse(n, listNames)
		if o.Plus {
			ic.c.leases.touchNode(n)
			ic.c.pins.pinLocal(e.Attr.Ino)
			e.Attr = ic.c.wb.withLocalWrites(n.attr)
			timeouts[i] = Cache{Entry: ic.c.inval.issueEntryTimeout(p, list[i]), Attr: ic.c.inval.issueAttrTimeout(n)}
		}
	}
	ic.c.answerCached(r, res, nil, Cache{}, timeouts)
	return true
}

// maxPage bounds the entries of a page answered locally.
const maxPage = 4096

// listLocal collects one page of a listing. gap is set if the page ends because
// the next entry is not cached. Entries with equal cookies are never split
// across pages.
func (ic *inodeCache) listLocal(d *directory, o *meta.ReadDir) (res *meta.DirResult, list []*entry, gap bool) {
	res = &meta.DirResult{EOF: true, Plus: o.Plus}
	limit := int(min(o.Limit, maxPage))
	if limit == 0 {
		limit = maxPage
	}
	cut := func() { // ends the page before the end of the directory
		res.EOF = false
	}
	d.entries.Ascend(d.cookies.keyAt(o.Cookie+1), func(e *entry) bool {
		n := len(res.Entries)
		if n >= limit && res.Entries[n-1].Cookie != e.cookie {
			cut()
			return false
		}
		if e.cookie > d.listedTo || !e.valid || e.mutating > 0 {
			gap = true
		} else if e.ino == 0 {
			return true
		} else if o.Plus {
			child := ic.c.leases.nodeOf(e.ino)
			p, _ := ic.c.pins.table.Get(e.ino)
			gap = !ic.c.leases.canRead(child) || !child.attrValid || !p.isHeld()
		}
		if gap {
			cut()
			for n > 0 && res.Entries[n-1].Cookie == e.cookie {
				n--
			}
			res.Entries, list = res.Entries[:n], list[:n]
			return false
		}
		list = append(list, e)
		res.Entries = append(res.Entries,
			meta.DirEntry{Name: e.name, Cookie: e.cookie, Attr: meta.Attr{Ino: e.ino, Mode: e.typ}})
		return true
	})
	if res.EOF && d.listedTo != listedAll {
		res.EOF, gap = false, true
	}
	return res, list, gap
}
