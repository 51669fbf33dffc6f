package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// maxEntryInvals is the most entries that are invalidated one by one. Beyond
// it, a new epoch invalidates all entries at once.
const maxEntryInvals = 1024

// maxNegativeEntries bounds the negative entries that are tracked for each
// directory, so that they can be invalidated by name. Untracked ones need a new
// epoch, which can make getcwd(2) fail briefly.
const maxNegativeEntries = 256

// invalidator manages the kernel's caches: it issues cache timeouts, remembers
// them, and invalidates what must go before it expires.
type invalidator struct {
	c      *Client
	epochs epochs
}

// epochs counts the invalidations of all directory entries
// (FUSE_NOTIFY_INC_EPOCH). Each entry timeout records the epoch in which it was
// issued.
type epochs struct {
	current   uint32 // epoch of the timeouts issued now
	completed uint32 // timeouts from earlier epochs are void

	nestedMounts bool       // see LoneNames
	suspended    bool       // the kernel supports epochs, but nested mounts forbid them
	waiting      []*request // unanswered LoneNames requests
}

// invalidation tracks an Invalidate effect until it completes.
type invalidation struct {
	token     uint64 // 0 until emitted, while a directory is locked
	items     []Inval
	epoch     uint32 // the epoch that it starts, if an item has Epoch set
	until     Time   // when the items expire anyway; 0 if they do not
	callbacks []func()
	done      bool
	purge     bool // drops pages that have no lease, so no recall waits for it
}

// invalidate removes items from the kernel's caches and then calls fn. With no
// items it is a barrier: fn is called once all earlier replies have been
// written to the kernel.
func (iv *invalidator) invalidate(items []Inval, fn func()) {
	if iv.c.breaksRule("C4-no-inval") || iv.c.breaksRule("C5-no-entry") && iv.onlyEntries(items) {
		if fn != nil {
			fn()
		}
		return
	}
	if !iv.c.cfg.IncEpoch {
		// Invalidating an entry may block on a directory lock that one of this
		// mount's requests holds. Entries then expire by their timeouts. Pages
		// have no timeout, so they must not wait behind entries.
		if names, pages := splitPages(items); len(names) > 0 && len(pages) > 0 {
			left := 2
			both := func() {
				if left--; left == 0 && fn != nil {
					fn()
				}
			}
			iv.invalidate(names, both)
			iv.invalidate(pages, both)
			return
		}
	}
	v := &invalidation{items: items, purge: iv.c.leases.purge.starting}
	if fn != nil {
		v.callbacks = append(v.callbacks, fn)
	}
	v.until = iv.cachedUntil(items)
	iv.c.leases.invals = append(iv.c.leases.invals, v)
	if !iv.c.cfg.IncEpoch && iv.touchesLockedDir(v) {
		return // advance emits it when the directory is unlocked, unless it expires first
	}
	iv.emitInval(v)
}

func (iv *invalidator) emitInval(v *invalidation) {
	l := &iv.c.leases
	l.lastInvalToken++
	v.token = l.lastInvalToken
	for i := range v.items {
		if v.items[i].Epoch {
			iv.epochs.current++
			v.epoch = iv.epochs.current
		}
	}
	iv.c.emit(Invalidate{Token: v.token, Items: v.items})
}

// splitPages separates the items that cover pages from those that cover only
// entries or attributes.
func splitPages(items []Inval) (names, pages []Inval) {
	for _, it := range items {
		if it.Ino != 0 && !it.Attr {
			pages = append(pages, it)
		} else {
			names = append(names, it)
		}
	}
	return names, pages
}

func (iv *invalidator) onlyEntries(items []Inval) bool {
	return len(items) > 0 && !slices.ContainsFunc(items, func(i Inval) bool { return i.Ino != 0 })
}

// cachedUntil returns when the cache timeouts of all items have expired. It
// returns 0 if there are no items or they include pages or an epoch.
func (iv *invalidator) cachedUntil(items []Inval) (until Time) {
	for i := range items {
		switch it := &items[i]; {
		case it.Epoch, it.Ino != 0 && !it.Attr:
			return 0
		case it.Ino != 0:
			if n := iv.c.leases.nodeOf(it.Ino); n != nil {
				until = max(until, n.attrUntil)
			}
		default:
			if n := iv.c.leases.nodeOf(it.Dir); n != nil && n.dir != nil {
				until = max(until, n.dir.until)
			}
		}
	}
	return until
}

// touchesLockedDir reports whether v invalidates an entry in a directory whose
// kernel lock an open request holds. INVAL_ENTRY would block until that request
// is answered.
func (iv *invalidator) touchesLockedDir(v *invalidation) bool {
	return slices.ContainsFunc(v.items, func(i Inval) bool {
		// An epoch would not make the kernel release a deleted inode.
		return i.Dir != 0 && iv.isDirLocked(i.Dir) && (i.Gone == 0 || !iv.c.cfg.IncEpoch)
	})
}

func (iv *invalidator) isDirLocked(dir meta.Ino) bool {
	n, _ := iv.c.leases.lockedDirs.Get(dir)
	return n > 0
}

// onInvalidated completes the invalidation with this token.
func (iv *invalidator) onInvalidated(token uint64) {
	for _, v := range iv.c.leases.invals {
		if v.token == token {
			iv.finishInval(v)
			return
		}
	}
}

// finishInval records that the kernel no longer caches v's items, and runs v's
// callbacks.
func (iv *invalidator) finishInval(v *invalidation) {
	if v.done {
		return
	}
	v.done = true
	l := &iv.c.leases
	l.progress++
	if i := slices.Index(l.invals, v); i >= 0 {
		l.invals = slices.Delete(l.invals, i, i+1)
	}
	iv.epochs.completed = max(iv.epochs.completed, v.epoch)
	for i := range v.items {
		it := &v.items[i]
		if it.Ino != 0 {
			// Attributes issued after the Invalidate was emitted may still be
			// cached.
			if n := iv.c.leases.nodeOf(it.Ino); n != nil && n.attrInvalToken < max(v.token, 1) {
				n.attrUntil = 0
			}
			continue
		}
		if it.Dir != 0 {
			if n := iv.c.leases.nodeOf(it.Dir); n != nil {
				if e := n.dir.get(it.Name); e != nil && (e.until <= iv.c.now || v.follows(e)) {
					e.until = 0
					n.dir.removeIfRedundant(e)
				}
			}
		}
	}
	for _, fn := range v.callbacks {
		fn()
	}
}

// follows reports whether v was emitted after the entry's last timeout was issued.
func (v *invalidation) follows(e *entry) bool {
	return v.token != 0 && int32(uint32(v.token)-e.invalToken) > 0
}

// advance completes invalidations whose items have expired, and emits those
// that waited for a directory lock. If a request has since locked the directory
// of a pending entry invalidation, it escalates to an epoch: that request waits
// for the servers, which may be waiting for this client's Ack (C5). The blocked
// INVAL_ENTRY finishes later by itself.
func (iv *invalidator) advance() {
	for _, v := range slices.Clone(iv.c.leases.invals) {
		switch {
		case v.done:
		case v.until != 0 && v.until <= iv.c.now:
			iv.finishInval(v)
		case v.token == 0 && !iv.touchesLockedDir(v):
			iv.emitInval(v)
		case iv.c.cfg.IncEpoch && iv.touchesLockedDir(v):
			iv.escalateToEpoch(v)
		}
	}
}

// escalateToEpoch replaces v's entry invalidations by a new epoch.
func (iv *invalidator) escalateToEpoch(v *invalidation) {
	rest := []Inval{{Epoch: true}}
	for _, it := range v.items {
		if it.Dir == 0 && !it.Epoch {
			rest = append(rest, it)
		}
	}
	w := &invalidation{items: rest, callbacks: []func(){func() { iv.finishInval(v) }}, purge: v.purge}
	// Cloned: the adapter shares the slice.
	v.items = slices.DeleteFunc(slices.Clone(v.items), func(i Inval) bool { return i.Dir != 0 })
	v.until = 0
	iv.c.leases.invals = append(iv.c.leases.invals, w)
	iv.emitInval(w)
}

func (iv *invalidator) timers(want func(Time)) {
	for _, v := range iv.c.leases.invals {
		if v.until != 0 {
			want(max(v.until, iv.c.now+1))
		}
	}
}

// isInvalidatingPages reports whether an invalidation of the inode's pages is
// in progress.
func (iv *invalidator) isInvalidatingPages(ino meta.Ino) bool {
	return slices.ContainsFunc(iv.c.leases.invals, func(v *invalidation) bool {
		return slices.ContainsFunc(v.items, func(i Inval) bool { return i.Ino == ino && !i.Attr })
	})
}

// isRecallingPages is like isInvalidatingPages but ignores purges, for which no
// recall waits.
func (iv *invalidator) isRecallingPages(ino meta.Ino) bool {
	return slices.ContainsFunc(iv.c.leases.invals, func(v *invalidation) bool {
		return !v.purge && slices.ContainsFunc(v.items, func(i Inval) bool { return i.Ino == ino && !i.Attr })
	})
}

// invalNames appends invalidations for those of the names in directory n that
// the kernel may still cache.
func (iv *invalidator) invalNames(items []Inval, n *node, names []string) []Inval {
	var cached []Inval
	for _, name := range names {
		if e := n.dir.get(name); e != nil && iv.c.cache.kernelCaches(e) ||
			e == nil && iv.c.cache.kernelCachesNegatives(n.dir) || iv.hasInheritedEntries(n.dir) {
			cached = append(cached, Inval{Dir: n.ino, Name: name})
		}
	}
	return iv.entriesOrEpoch(items, n.ino, cached)
}

// entriesOrEpoch appends the entry invalidations, or one epoch instead if there
// are too many or an open request holds the directory's lock.
func (iv *invalidator) entriesOrEpoch(items []Inval, dir meta.Ino, cached []Inval) []Inval {
	switch {
	case len(cached) == 0:
		return items
	case iv.c.cfg.IncEpoch && (len(cached) > maxEntryInvals || iv.isDirLocked(dir)):
		return append(items, Inval{Epoch: true})
	}
	return append(items, cached...)
}

// invalDir appends invalidations for a directory's attributes and all its
// entries.
func (iv *invalidator) invalDir(items []Inval, n *node) []Inval {
	if iv.hasInheritedEntries(n.dir) {
		items = append(items, Inval{Epoch: true}) // on a kernel without epochs the adapter waits instead
	} else if n.dir != nil && n.dir.until > iv.c.now {
		var cached []Inval
		needEpoch := iv.c.cfg.IncEpoch && iv.c.cache.kernelCachesNegatives(n.dir) // for untracked negative entries
		n.dir.entries.Scan(func(e *entry) bool {
			if iv.c.cache.kernelCaches(e) {
				cached = append(cached, Inval{Dir: n.ino, Name: e.name})
			}
			return !needEpoch || len(cached) == 0
		})
		if needEpoch {
			items = append(items, Inval{Epoch: true})
		} else {
			items = iv.entriesOrEpoch(items, n.ino, cached)
		}
	}
	return iv.invalAttr(items, n)
}

// invalAttr appends an invalidation of n's attributes, if the kernel may still
// cache them.
func (iv *invalidator) invalAttr(items []Inval, n *node) []Inval {
	if n.attrUntil <= iv.c.now {
		return items
	}
	return append(items, Inval{Ino: n.ino, Attr: true})
}

// invalFile appends an invalidation of an inode's attributes and pages. The
// adapter postpones pages that this mount's open writes and truncations have
// locked until those are answered (C6).
func (iv *invalidator) invalFile(items []Inval, ino meta.Ino) []Inval {
	if p, ok := iv.c.pins.table.Get(ino); !ok || p.kernel == 0 {
		return items // the kernel does not have the inode
	}
	return append(items, Inval{Ino: ino})
}

// KeepPages reports whether the kernel may keep the pages of an inode that it
// reads or writes now: the inode has a usable lease, and no pending recall or purge.
func (c *Client) KeepPages(ino meta.Ino) bool {
	n := c.leases.nodeOf(ino)
	return n != nil && n.recalls == 0 && c.leases.usableLease(n) >= meta.LeaseRead && !c.leases.purge.has(ino)
}

// issueNameTimeout returns how long the kernel may cache the result of looking
// up a name in p, and records that timeout.
func (iv *invalidator) issueNameTimeout(p *node, name string) Time {
	if p == nil || p.dir == nil {
		return 0
	}
	if e := p.dir.get(name); e != nil {
		return iv.issueEntryTimeout(p, e)
	}
	if _, _, known := p.dir.find(name); !known || !iv.mayCacheEntries(p) {
		return 0
	}
	if iv.perEntryOnly() || p.dir.negatives < maxNegativeEntries { // track it, to invalidate it by name
		p.dir.negatives++
		e := p.dir.ensureEntry(name)
		e.valid = true
		return iv.issueEntryTimeout(p, e)
	}
	iv.c.journalNames(p, true)
	d, timeout := p.dir, iv.c.leases.cacheTimeout()
	d.until = max(d.until, iv.c.now+timeout)
	d.negUntil, d.negEpoch = max(d.negUntil, iv.c.now+timeout), iv.epochs.current
	return timeout
}

// issueEntryTimeout is issueNameTimeout for a name that has an entry.
func (iv *invalidator) issueEntryTimeout(p *node, e *entry) Time {
	if !e.valid || e.mutating > 0 || e.recalls > 0 || !iv.mayCacheEntries(p) {
		return 0
	}
	iv.c.journalNames(p, true)
	timeout := iv.c.leases.cacheTimeout()
	p.dir.until = max(p.dir.until, iv.c.now+timeout)
	e.until, e.epoch = max(e.until, iv.c.now+timeout), iv.epochs.current
	e.invalToken = uint32(iv.c.leases.lastInvalToken)
	return timeout
}

// mayCacheEntries reports whether the kernel may cache entries of directory p.
// Without epochs that needs a write lease: a read lease can be recalled while
// one of this mount's requests holds the directory's lock, and the entries
// could not be invalidated then (C5). Nor are they cached while the lease keeps
// moving, so that a recall has nothing to invalidate.
func (iv *invalidator) mayCacheEntries(p *node) bool {
	return !p.draining && p.recalls == 0 && iv.c.leases.canRead(p) && !iv.c.slicer.isBusy(p.ino) &&
		(!iv.perEntryOnly() || iv.c.leases.usableLease(p) == meta.LeaseWrite)
}

// issueAttrTimeout returns how long the kernel may cache n's attributes, and
// records that timeout.
func (iv *invalidator) issueAttrTimeout(n *node) Time {
	l := &iv.c.leases
	if n == nil || !n.attrValid || n.draining || n.recalls > 0 || !iv.c.leases.canRead(n) ||
		iv.c.leases.purge.has(n.ino) {
		return 0
	}
	timeout := iv.c.leases.cacheTimeout()
	n.attrUntil, n.attrInvalToken = max(n.attrUntil, iv.c.now+timeout), l.lastInvalToken
	return timeout
}
