package core

import "agentdrive/metaserver/meta"

// The prefetcher fills the cache ahead of the applications. It does not predict the order in which
// they visit a tree, because tools differ and many use several threads. It follows two rules instead:
//
//   - Fetch what is nearest first: the directory in which a request missed the cache, then the
//     directories below it, then those below its parent, and so on (frontier.go).
//   - Spend in proportion to the gain. A miss earns about what its round trip cost, and the first use
//     of something that was prefetched earns four times what that cost. While fetches of names have cost much
//     more than the round trips that they saved, as with random access to a huge tree, lookups earn nothing.
//
// For example, reading one file five directories deep misses six times, and lists only directories on its path.
// `git status` uses all that it gets, so each fetch is four times as large as the one before. After
// a few misses the fetches run ahead of git.

// Allowances and costs are counted in entries: see meta.EntryCost.
const (
	missEarns      = 32 // the default of Config.MissEarns
	recallDivisor  = 4  // a miss earns less if the fetch will recall leases, which costs other mounts too
	useEarnsFactor = 4
	minFetch       = 3 * missEarns // a few misses fetch nothing
	expandFrom     = 256           // from this allowance on, a fetch goes beyond the directories that missed
	fetchAheadFrom = 512           // from this allowance on, a fetch does not wait for a miss
	maxFetch       = 2048
	maxAllowance   = 2 * maxFetch
	maxLoss        = 2 * maxAllowance // see prefetcher.loss

	// allowanceHalfLife keeps occasional misses, which cost an application little, from adding up to a fetch.
	allowanceHalfLife = Time(500e6)

	boostAfterDirs = 16 // see countMiss
	usesPerBoost   = maxAllowance / 8
	entriesPerMiss = 256       // a large directory is listed after one miss for this many entries
	missesAgain    = 2         // misses before a directory is listed again; doubles each time
	prefetchIdle   = Time(5e9) // the history is dropped after this long without use
	maxHistory     = 1 << 16   // directories
)

// listMode is a set of the things that a listing can fetch.
type listMode uint8

const (
	listNames listMode = 1 << iota // names, attributes, link targets and read leases
	listMaps                       // extent maps, and then the first bytes of files
	listWrite                      // write leases
)

var listModes = [...]listMode{listWrite, listMaps, listNames}

func (m listMode) covers(o listMode) bool { return m&o == o }

// prefetcher decides what to fetch, and when. It only adds to the cache, under the leases that
// replies grant, so requests are answered by the usual rules.
type prefetcher struct {
	c       *Client
	version meta.ClusterVersion

	allowance [listWrite + 1]int // by mode: what may be fetched
	lead      [listWrite + 1]int // by mode: what was fetched since the last miss, and is still unused
	spread    [listWrite + 1]int // by mode: the directories with recent first misses
	usesOwed  [listWrite + 1]int // by mode: what uses must be worth before the next boost
	loss      int                // the names that were fetched, less a miss for each that was used
	contested bool               // other mounts hold what was fetched last, so fetches recall leases
	current   meta.Ino           // the directory that was used last
	history   map[meta.Ino]*dirHistory
	usedAt    Time

	fetch   *fetch // in flight, or nil
	waiting []miss // for the next fetch
}

// dirHistory is what the prefetcher has tried in a directory.
type dirHistory struct {
	missed   listMode
	used     listMode // prefetched entries of the directory were used
	listed   listMode
	complete listMode // nothing is left to fetch in the whole subtree
	listings int
	misses   int // since the last listing
}

// miss is a request that the cache could not answer.
type miss struct {
	dir   meta.Ino
	mode  listMode
	lists bool        // the request reads the directory, and so needs all of its names
	retry func() bool // answers the request if the cache now can
	fail  func()      // has the servers answer it
}

// ready reports whether prefetching is possible, and forgets the applications' earlier behaviour.
func (p *prefetcher) ready() bool {
	c := p.c
	if c.now-p.usedAt > p.idleLimit() || len(p.history) > maxHistory {
		p.contested, p.history, p.loss = false, nil, 0
		clear(p.usesOwed[:])
	}
	if halvings := c.now/allowanceHalfLife - p.usedAt/allowanceHalfLife; halvings > 0 {
		for _, mode := range listModes {
			p.allowance[mode] >>= halvings
			p.spread[mode] >>= halvings
		}
	}
	p.usedAt = c.now
	return p.isPossible()
}

func (p *prefetcher) isPossible() bool {
	return p.version >= meta.GatePrefetch && !p.c.cfg.NoLeases && p.c.ses.leasesValid() && p.c.shutdown == nil
}

func (p *prefetcher) historyOf(dir meta.Ino) *dirHistory {
	if p.history == nil {
		p.history = map[meta.Ino]*dirHistory{}
	}
	if p.history[dir] == nil {
		p.history[dir] = &dirHistory{}
	}
	return p.history[dir]
}

// isLosing reports whether lookups have stopped earning. Each use of a fetched name brings that state closer to its end.
func (p *prefetcher) isLosing(mode listMode) bool { return mode == listNames && p.loss > maxLoss }

func (p *prefetcher) earn(mode listMode, entries int) {
	p.allowance[mode] = min(p.allowance[mode]+entries, maxAllowance)
}

// largestFetch is small enough that a fetch does not evict the one before it.
func (p *prefetcher) largestFetch() int { return min(maxFetch, max(p.c.maxNodes()/4, 1)) }

// fitsCache reports whether all entries of a directory can be fetched without evicting each other.
func (p *prefetcher) fitsCache(dir *node) bool { return dir.attr.Size <= uint64(p.c.maxNodes()/4) }

func (p *prefetcher) recalls(mode listMode) bool { return p.contested || mode.covers(listWrite) }

// noteUse notes that an application has used n's name, content or write lease. n may be nil.
func (p *prefetcher) noteUse(n *node, mode listMode) {
	if n == nil || !n.prefetched.covers(mode) {
		return
	}
	n.prefetched &^= mode
	if !p.ready() {
		return
	}
	p.current = n.parent
	cost := meta.EntryCost(&n.attr, mode == listMaps)
	p.lead[mode] = max(p.lead[mode]-cost, 0)
	worth, h := cost, p.historyOf(n.parent)
	if !(h.missed | h.used).covers(mode) { // the fetch has saved a miss, even if the directory's other entries stay unused
		h.used |= mode
		worth += p.c.cfg.MissEarns
	}
	if mode == listNames {
		p.loss = max(p.loss-p.c.cfg.MissEarns, 0)
	}
	if !p.isLosing(mode) {
		p.earn(mode, useEarnsFactor*worth)
	}
	p.usesOwed[mode] = max(p.usesOwed[mode]-worth, 0)
}

// onMiss reports whether a fetch takes care of a request. If so, it later calls m.retry and perhaps m.fail.
func (p *prefetcher) onMiss(m miss) bool {
	dir := p.c.leases.nodeOf(m.dir)
	if !p.ready() || !p.c.leases.canRead(dir) || !dir.attrValid || m.mode == listMaps && p.c.reads.lowBandwidth() {
		return false
	}
	p.current, p.lead[m.mode] = m.dir, 0
	p.countMiss(m, dir)
	f := p.fetch
	fetching := f != nil && f.mode.covers(m.mode)
	switch {
	case fetching && f.body.Dirs[0].Ino == m.dir:
	case f != nil && f.body.Recall && !p.recalls(m.mode):
		return false // the fetch may be waiting for a mount that is down
	case !fetching && p.allowance[m.mode] < minFetch, !p.isWorthListing(dir, m.mode):
		return false
	}
	if f != nil {
		f.op.awaited = true
	}
	p.waiting = append(p.waiting, m)
	return true
}

// countMiss adds what a miss earns. A program that misses in many directories in quick succession, as pnpm
// does in its store, would take long to earn a large fetch. So it gets the largest allowance at once. It gets
// that boost again only after it has used some of what was fetched, which random access to a huge tree does not.
func (p *prefetcher) countMiss(m miss, dir *node) {
	h := p.historyOf(m.dir)
	h.misses++
	if p.isLosing(m.mode) && !m.lists {
		p.allowance[m.mode] = 0
		if paid := (h.misses - missesAgain) * p.c.cfg.MissEarns; paid >= int(dir.attr.Size) { // the program has settled in one directory
			p.allowance[m.mode] = minFetch
		}
		return
	}
	if p.recalls(m.mode) {
		p.earn(m.mode, p.c.cfg.MissEarns/recallDivisor)
	} else {
		p.earn(m.mode, p.c.cfg.MissEarns)
	}
	if h.missed.covers(m.mode) || p.usesOwed[m.mode] > 0 {
		return
	}
	h.missed |= m.mode
	p.spread[m.mode]++
	if p.spread[m.mode] >= boostAfterDirs {
		p.allowance[m.mode], p.spread[m.mode], p.usesOwed[m.mode] = maxAllowance, 0, usesPerBoost
	}
}

// isWorthListing reports whether the misses in a directory justify a listing of all its entries.
func (p *prefetcher) isWorthListing(dir *node, mode listMode) bool {
	size, h := dir.attr.Size, p.historyOf(dir.ino)
	if !p.fitsCache(dir) || size > maxAllowance && mode == listMaps {
		return false
	}
	need := 0
	if size > uint64(max(p.allowance[mode], 0)) {
		need = int(size / entriesPerMiss)
	}
	if h.listed.covers(mode) {
		need = max(need, missesAgain) << min(h.listings-1, 16)
	}
	return h.misses >= need
}

// advance starts the next fetch, for the waiting requests or ahead of them. It runs at the end of a step.
func (p *prefetcher) advance() {
	for p.fetch == nil && len(p.waiting) > 0 {
		p.fetchForMisses()
	}
	for _, mode := range listModes {
		if p.fetch != nil || p.allowance[mode] < fetchAheadFrom || p.lead[mode] >= p.largestFetch() || !p.isPossible() {
			continue
		}
		f := p.newFrontier(mode)
		f.expand(p.current)
		if len(f.dirs) == 0 {
			p.allowance[mode] = 0 // the cache has everything nearby
			continue
		}
		p.start(f, nil)
	}
}

// fetchForMisses lists the directories of the waiting requests that need the same as the first.
func (p *prefetcher) fetchForMisses() {
	waiting := p.waiting
	p.waiting = nil
	f := p.newFrontier(waiting[0].mode)
	var served, failed []miss
	for _, m := range waiting {
		dir := p.c.leases.nodeOf(m.dir)
		switch {
		case !f.mode.covers(m.mode) || len(f.dirs) == meta.MaxTreeDirs:
			p.waiting = append(p.waiting, m)
		case p.isPossible() && p.c.leases.canRead(dir) && dir.attrValid && p.isWorthListing(dir, m.mode):
			f.addMissed(dir)
			served = append(served, m)
		default:
			failed = append(failed, m)
		}
	}
	if len(served) > 0 {
		if p.allowance[waiting[0].mode] >= expandFrom {
			f.expand(served[len(served)-1].dir)
		}
		p.start(f, served)
	}
	for _, m := range failed {
		m.fail()
	}
}

// observeRead follows the applications' reads of directories. It runs after the cache has been
// tried, and reports whether a fetch takes care of a request that is still unanswered.
func (p *prefetcher) observeRead(r *request, body meta.Op) bool {
	var dir meta.Ino
	switch o := body.(type) {
	case *meta.Lookup:
		if r.done || p.c.cache.recent.has(o.Parent, o.Name) {
			return false // a name that misses again is being changed by another mount, which a fetch would only disturb
		}
		dir = o.Parent
	case *meta.ReadDir:
		dir = o.Dir
	default:
		return false
	}
	return !r.done && p.onMiss(miss{
		dir: dir, mode: listNames, lists: body.Kind() == meta.KindReadDir,
		retry: func() bool { return r.done || p.c.cache.readLocal(r, body) },
		fail:  func() { p.c.callServer(r, body) },
	})
}

// onMapMiss reports whether a fetch takes care of a read whose file has no cached map.
func (p *prefetcher) onMapMiss(r *request, o ReadFile) bool {
	rp, n := &p.c.reads, p.c.leases.nodeOf(o.Ino)
	small := n != nil && n.attr.Size <= uint64(p.c.cfg.BlockSize)
	if !small || o.Fresh || !rp.mayPrefetchMap(n) || p.c.slicer.find(o.Ino) != nil {
		return false
	}
	if n.prefetched.covers(listMaps) {
		// The map was evicted before its first use. So the history overstates what is cached, and the
		// fetches were larger than the cache.
		n.prefetched &^= listMaps
		p.history = nil
		p.allowance[listMaps] = min(p.allowance[listMaps], minFetch)
	}
	return p.onMiss(miss{
		dir: n.parent, mode: listMaps,
		retry: func() bool { return r.done || rp.readFromCache(r, o) },
		fail:  func() { rp.readFromServer(r, o) },
	})
}

// onLeaseMiss reports whether a fetch takes care of a mutation that lacks write leases. Only files
// that no other mount is using count, and the drive lease makes the fetch unnecessary.
func (p *prefetcher) onLeaseMiss(wants []meta.Grant, retry func() bool, fail func()) bool {
	n := p.c.leases.nodeOf(wants[len(wants)-1].Ino) // directories come first
	if n == nil || n.attr.IsDir() || p.c.drive.grantedBy != 0 || p.c.slicer.find(n.ino) != nil {
		return false
	}
	return p.onMiss(miss{dir: n.parent, mode: listWrite, retry: retry, fail: fail})
}
