package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// maxEntryInvals bounds the names told to the kernel one by one; more go at once
// by an epoch.
const maxEntryInvals = 1024

// maxAbsences bounds the absent names of a directory that get an entry, by which they
// can be invalidated. Others need an epoch, which can make getcwd(2) fail briefly.
const maxAbsences = 256

// invalidator tells the kernel what to forget, and for how long it may cache.
type invalidator struct {
	c      *Client
	epochs epochs
}

// epochs number the moments at which the kernel was told to forget every name.
// A lifetime carries the number that was current when it was given.
type epochs struct {
	given uint32 // of lifetimes given now
	done  uint32 // lifetimes with a smaller number have ended

	lone    bool       // see LoneNames
	off     bool       // the kernel has them, and they are not used
	waiting []*request // LoneNames without an answer
}

// inval is the kernel being told to forget something.
type inval struct {
	token uint64 // of the effect; 0: not emitted, a directory is locked
	items []Inval
	epoch uint32 // lifetimes before it end with this one, if it has an Epoch
	until Time   // without pages: nothing of it is believed after that anyway
	fn    []func()
	done  bool
	lost  bool // of pages whose session is over: nobody waits for them at the servers
}

// invalidate tells the kernel to forget and calls fn when it has. With no items
// it is a barrier: fn is called when every reply answered before is written.
func (iv *invalidator) invalidate(items []Inval, fn func()) {
	if iv.c.broken("C4-no-inval") || iv.c.broken("C5-no-entry") && iv.onlyEntries(items) {
		if fn != nil {
			fn()
		}
		return
	}
	if !iv.c.cfg.IncEpoch {
		// Names may hang at a directory that an own request holds. They end with
		// their lifetimes; pages have none.
		if names, pages := apart(items); len(names) > 0 && len(pages) > 0 {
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
	v := &inval{items: items, lost: iv.c.leases.purge.telling}
	if fn != nil {
		v.fn = append(v.fn, fn)
	}
	v.until = iv.cachedUntil(items)
	iv.c.leases.invals = append(iv.c.leases.invals, v)
	if !iv.c.cfg.IncEpoch && iv.lockedEntries(v) {
		return // told when the directory is free, or over by itself
	}
	iv.emitInval(v)
}

func (iv *invalidator) emitInval(v *inval) {
	l := &iv.c.leases
	l.lastTok++
	v.token = l.lastTok
	for i := range v.items {
		if v.items[i].Epoch {
			iv.epochs.given++
			v.epoch = iv.epochs.given
		}
	}
	iv.c.emit(Invalidate{Token: v.token, Items: v.items})
}

// apart parts names and attributes from pages.
func apart(items []Inval) (names, pages []Inval) {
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

// cachedUntil is when the lifetimes of what is to be forgotten are over; 0 if
// pages or an epoch are among it, or nothing.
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

// lockedEntries reports whether a name is to be forgotten in a directory whose
// lock an open request holds: INVAL_ENTRY would wait for its answer.
func (iv *invalidator) lockedEntries(v *inval) bool {
	return slices.ContainsFunc(v.items, func(i Inval) bool {
		// An epoch would not make the kernel let go of a deleted inode.
		return i.Dir != 0 && iv.lockedDir(i.Dir) && (i.Gone == 0 || !iv.c.cfg.IncEpoch)
	})
}

func (iv *invalidator) lockedDir(dir meta.Ino) bool {
	n, _ := iv.c.leases.locked.Get(dir)
	return n > 0
}

// invalidated ends what a token stands for.
func (iv *invalidator) invalidated(token uint64) {
	for _, v := range iv.c.leases.invals {
		if v.token == token {
			iv.endInval(v)
			return
		}
	}
}

// endInval notes that the kernel believes nothing of v any more.
func (iv *invalidator) endInval(v *inval) {
	if v.done {
		return
	}
	v.done = true
	l := &iv.c.leases
	l.progress++
	if i := slices.Index(l.invals, v); i >= 0 {
		l.invals = slices.Delete(l.invals, i, i+1)
	}
	iv.epochs.done = max(iv.epochs.done, v.epoch)
	for i := range v.items {
		it := &v.items[i]
		if it.Ino != 0 {
			// Attributes told after the order went out may still be believed.
			if n := iv.c.leases.nodeOf(it.Ino); n != nil && n.attrTok < max(v.token, 1) {
				n.attrUntil = 0
			}
			continue
		}
		if it.Dir != 0 {
			if n := iv.c.leases.nodeOf(it.Dir); n != nil {
				if e := n.dir.get(it.Name); e != nil {
					e.until = 0
					n.dir.settle(e)
				}
			}
		}
	}
	for _, fn := range v.fn {
		fn()
	}
}

// due ends what is over by itself, tells what had to wait for a lock, and
// gives up on names whose directory got locked by a request that waits for the
// servers: they may be waiting for us (C5). INVAL_ENTRY ends by itself then.
func (iv *invalidator) due() {
	for _, v := range slices.Clone(iv.c.leases.invals) {
		switch {
		case v.done:
		case v.until != 0 && v.until <= iv.c.now:
			iv.endInval(v)
		case v.token == 0 && !iv.lockedEntries(v):
			iv.emitInval(v)
		case iv.c.cfg.IncEpoch && iv.lockedEntries(v):
			iv.escalate(v)
		}
	}
}

// escalate replaces names by an epoch.
func (iv *invalidator) escalate(v *inval) {
	rest := []Inval{{Epoch: true}}
	for _, it := range v.items {
		if it.Dir == 0 && !it.Epoch {
			rest = append(rest, it)
		}
	}
	w := &inval{items: rest, fn: []func(){func() { iv.endInval(v) }}, lost: v.lost}
	v.items = slices.DeleteFunc(slices.Clone(v.items), func(i Inval) bool { return i.Dir != 0 }) // the adapter has them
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

// invalidating reports whether the kernel is being told to forget pages of an
// inode.
func (iv *invalidator) invalidating(ino meta.Ino) bool {
	return slices.ContainsFunc(iv.c.leases.invals, func(v *inval) bool {
		return slices.ContainsFunc(v.items, func(i Inval) bool { return i.Ino == ino && !i.Attr })
	})
}

// recalling is invalidating for a recall, which waits for the pages.
func (iv *invalidator) recalling(ino meta.Ino) bool {
	return slices.ContainsFunc(iv.c.leases.invals, func(v *inval) bool {
		return !v.lost && slices.ContainsFunc(v.items, func(i Inval) bool { return i.Ino == ino && !i.Attr })
	})
}

// invalNames adds what makes the kernel forget names of a directory: those
// whose lifetime runs.
func (iv *invalidator) invalNames(items []Inval, n *node, names []string) []Inval {
	var running []Inval
	for _, name := range names {
		if e := n.dir.get(name); e != nil && iv.c.cache.runs(e) || e == nil && iv.c.cache.absenceRuns(n.dir) || iv.inheritedNames(n.dir) {
			running = append(running, Inval{Dir: n.ino, Name: name})
		}
	}
	return iv.entriesOrEpoch(items, n.ino, running)
}

// entriesOrEpoch adds the names, or an epoch where they are too many or their
// directory's lock is held by a request that waits.
func (iv *invalidator) entriesOrEpoch(items []Inval, dir meta.Ino, running []Inval) []Inval {
	switch {
	case len(running) == 0:
		return items
	case iv.c.cfg.IncEpoch && (len(running) > maxEntryInvals || iv.lockedDir(dir)):
		return append(items, Inval{Epoch: true})
	}
	return append(items, running...)
}

// invalDir adds what makes the kernel forget a whole directory.
func (iv *invalidator) invalDir(items []Inval, n *node) []Inval {
	if iv.inheritedNames(n.dir) {
		items = append(items, Inval{Epoch: true}) // where the kernel has none, the adapter waits
	} else if n.dir != nil && n.dir.until > iv.c.now {
		var running []Inval
		many := iv.c.cfg.IncEpoch && iv.c.cache.absenceRuns(n.dir) // names without an entry
		n.dir.names.Scan(func(e *entry) bool {
			if iv.c.cache.runs(e) {
				running = append(running, Inval{Dir: n.ino, Name: e.name})
			}
			return !many || len(running) == 0
		})
		if many {
			items = append(items, Inval{Epoch: true})
		} else {
			items = iv.entriesOrEpoch(items, n.ino, running)
		}
	}
	return iv.invalAttr(items, n)
}

// invalAttr adds what makes the kernel forget attributes, if it believes any.
func (iv *invalidator) invalAttr(items []Inval, n *node) []Inval {
	if n.attrUntil <= iv.c.now {
		return items
	}
	return append(items, Inval{Ino: n.ino, Attr: true})
}

// invalFile adds what makes the kernel forget an inode with its pages. The
// adapter leaves out what own open writes and truncates have locked, until they
// are answered (C6).
func (iv *invalidator) invalFile(items []Inval, ino meta.Ino) []Inval {
	if p, ok := iv.c.pins.table.Get(ino); !ok || p.kernel == 0 {
		return items // the kernel does not know it
	}
	return append(items, Inval{Ino: ino})
}

// KeepPages reports whether the kernel may keep pages of an inode that it reads
// or writes now: a lease counts, and no recall of it is under way.
func (c *Client) KeepPages(ino meta.Ino) bool {
	n := c.leases.nodeOf(ino)
	return n != nil && n.recalls == 0 && c.leases.leaseNow(n) >= meta.LeaseRead
}

// giveEntry notes and returns how long the kernel may believe what the table
// says of a name.
func (iv *invalidator) giveEntry(p *node, name string) Time {
	if p == nil || p.dir == nil {
		return 0
	}
	if e := p.dir.get(name); e != nil {
		return iv.giveName(p, e)
	}
	if _, _, known := p.dir.find(name); !known || !iv.givesNames(p) {
		return 0
	}
	if iv.perEntryOnly() || p.dir.absences < maxAbsences { // taken back by name: it needs an entry
		p.dir.absences++
		e := p.dir.at(name)
		e.known = true
		return iv.giveName(p, e)
	}
	iv.c.journalNames(p, true)
	d, life := p.dir, iv.c.leases.life()
	d.until = max(d.until, iv.c.now+life)
	d.negUntil, d.negGen = max(d.negUntil, iv.c.now+life), iv.epochs.given
	return life
}

// giveName is giveEntry for a name with an entry.
func (iv *invalidator) giveName(p *node, e *entry) Time {
	if !e.known || e.mutating > 0 || e.blocked > 0 || !iv.givesNames(p) {
		return 0
	}
	iv.c.journalNames(p, true)
	life := iv.c.leases.life()
	p.dir.until = max(p.dir.until, iv.c.now+life)
	e.until, e.gen = max(e.until, iv.c.now+life), iv.epochs.given
	return life
}

// givesNames reports whether names of a directory may be given for a time.
// Without INC_EPOCH only exclusive ones: others could not be taken back while an
// own request holds the directory's lock (C5).
func (iv *invalidator) givesNames(p *node) bool {
	return !p.drain && p.recalls == 0 && iv.c.leases.readable(p) && (!iv.perEntryOnly() || iv.c.leases.leaseNow(p) == meta.LeaseWrite)
}

// giveAttr notes and returns how long the kernel may believe attributes.
func (iv *invalidator) giveAttr(n *node) Time {
	l := &iv.c.leases
	if n == nil || !n.attrOK || n.drain || n.recalls > 0 || !iv.c.leases.readable(n) || iv.c.leases.purge.has(n.ino) {
		return 0
	}
	life := iv.c.leases.life()
	n.attrUntil, n.attrTok = max(n.attrUntil, iv.c.now+life), l.lastTok
	return life
}
