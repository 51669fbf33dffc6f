package core

import "agentdrive/metaserver/meta"

const (
	frontierScanLimit = 16384 // entries examined to choose the directories of one fetch
	unknownDirCost    = 16    // assumed for a directory whose attributes are not cached
)

// frontier chooses the directories of one fetch: the nearest ones of which the cache lacks something.
type frontier struct {
	p      *prefetcher
	mode   listMode
	payer  listMode
	recall bool
	budget int

	dirs    []meta.TreeDir
	cost    int // of dirs, without what lies below them
	scanned int
	visited map[meta.Ino]bool // true if nothing is left to fetch below the directory
}

// newFrontier plans a fetch in one mode. An application that reads the files which it lists, as grep
// does, gets their maps in the same fetch.
func (p *prefetcher) newFrontier(mode listMode) *frontier {
	f := &frontier{p: p, mode: mode | listNames, payer: mode, recall: p.recalls(mode), visited: map[meta.Ino]bool{}}
	f.budget = min(max(p.allowance[mode], minFetch), p.largestFetch())
	if mode == listNames && p.allowance[listMaps] >= minFetch && !p.c.reads.lowBandwidth() {
		f.mode |= listMaps
	}
	return f
}

func (f *frontier) isFull() bool {
	return f.cost >= f.budget || len(f.dirs) == meta.MaxTreeDirs || f.scanned >= frontierScanLimit
}

func (f *frontier) has(ino meta.Ino) bool {
	for _, d := range f.dirs {
		if d.Ino == ino {
			return true
		}
	}
	return false
}

// addMissed adds a directory for which a request waits.
func (f *frontier) addMissed(dir *node) {
	if !f.has(dir.ino) {
		f.add(dir, false)
		f.budget = max(f.budget, f.cost)
	}
}

func (f *frontier) add(dir *node, descend bool) {
	f.dirs = append(f.dirs, meta.TreeDir{Ino: dir.ino, Descend: descend})
	f.cost += 1 + int(dir.attr.Size)
}

// expand adds what lies below a directory, then below its parent, and so on. It takes no write
// leases on the parents themselves, which other mounts need for their paths.
func (f *frontier) expand(ino meta.Ino) {
	if last := len(f.dirs) - 1; last >= 0 { // only the last, so that the budget reaches all that missed
		f.dirs[last].Descend = !f.p.c.leases.nodeOf(f.dirs[last].Ino).isListed()
	}
	for first := true; !f.isFull(); first = false {
		n := f.p.c.leases.nodeOf(ino)
		if _, seen := f.visited[ino]; n == nil || seen { // the hints of parents can form a ring
			return
		}
		f.visit(ino, !first && f.mode.covers(listWrite))
		ino = n.parent
	}
}

// visit adds a directory and those below it, depth first. It reports whether the cache has them all.
func (f *frontier) visit(ino meta.Ino, onlyBelow bool) (complete bool) {
	if complete, seen := f.visited[ino]; seen {
		return complete
	}
	f.visited[ino] = false
	leases, h := &f.p.c.leases, f.p.historyOf(ino)
	n := leases.nodeOf(ino)
	switch {
	case h.complete.covers(f.mode):
		return true
	case f.isFull():
		return false
	case !leases.canRead(n) || !n.attrValid: // another mount is probably changing it
		if f.recall && !h.listed.covers(f.mode) {
			f.dirs, f.cost = append(f.dirs, meta.TreeDir{Ino: ino, Descend: true}), f.cost+unknownDirCost
		}
		return h.listed.covers(f.mode)
	case n.attr.Size > maxFetch: // listed only after misses in it
		return true
	}
	complete = h.listed.covers(f.mode) || !onlyBelow && f.isCached(n)
	if !complete && !onlyBelow && !f.has(ino) && int(n.attr.Size) <= f.budget {
		f.add(n, !n.isListed()) // the servers find the subdirectories that the cache does not know
	}
	if n.isListed() && n.attr.Nlink != 2 {
		n.dir.entries.Scan(func(e *entry) bool {
			f.scanned++
			if e.valid && e.ino != 0 && e.typ == meta.ModeDir {
				complete = f.visit(e.ino, false) && complete
			}
			return true
		})
	}
	f.visited[ino] = complete
	if complete {
		h.complete |= f.mode
	}
	return complete
}

// isCached reports whether a listing of the directory would bring nothing new.
func (f *frontier) isCached(dir *node) bool {
	c := f.p.c
	held := func(n *node) bool {
		return c.leases.canRead(n) && n.attrValid && (n.lease == meta.LeaseWrite || !f.mode.covers(listWrite))
	}
	if !held(dir) || !dir.isListed() {
		return false
	}
	all := true
	dir.dir.entries.Scan(func(e *entry) bool {
		f.scanned++
		if e.valid && e.ino != 0 {
			n := c.leases.nodeOf(e.ino)
			all = held(n) && !(f.mode.covers(listMaps) && c.reads.mayPrefetchMap(n))
		}
		return all
	})
	return all
}

// isListed reports whether all names of a directory are cached.
func (n *node) isListed() bool { return n.dir != nil && n.dir.listedTo == listedAll }
