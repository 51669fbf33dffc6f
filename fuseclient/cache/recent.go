package cache

import "slices"

const (
	// maxRecentPages covers the files of a large directory. Random reads within so few pages count as close together.
	maxRecentPages = 32
	// denseDivisor is more than 2 because the newest pages have had no time to be read.
	denseDivisor = 3
)

// recentMisses tells whether loading pages pays, from the last pages that scattered reads have missed. It counts the later
// reads of each page whether or not the page was loaded, so finding out costs no fetch. grep -r on a volume goes on
// to read most of each page, in the order of the names' hashes. Random reads of a large file seldom come back.
type recentMisses struct {
	pages []recentMiss // the oldest first; the capacity is the limit
}

type recentMiss struct {
	key  pageKey
	rest int // bytes of the page that the first read did not ask for
	used int // bytes of later reads, up to rest
}

// newRecentMisses follows no more pages than would stay in a cache of that size.
func newRecentMisses(cacheBytes int64) recentMisses {
	return recentMisses{pages: make([]recentMiss, 0, min(max(cacheBytes, 0)/PageSize/2, maxRecentPages))}
}

// noteUse counts a read of n bytes of a page, and reports whether that is one of the recent pages.
func (r *recentMisses) noteUse(k pageKey, n int) bool {
	for i := range r.pages {
		if p := &r.pages[i]; p.key == k {
			p.used = min(p.used+n, p.rest)
			return true
		}
	}
	return false
}

// noteMiss counts a read of n bytes of a page that is not loaded, and has rest other bytes.
func (r *recentMisses) noteMiss(k pageKey, n, rest int) {
	if r.noteUse(k, n) || rest == 0 || cap(r.pages) == 0 {
		return
	}
	if len(r.pages) == cap(r.pages) {
		r.pages = slices.Delete(r.pages, 0, 1)
	}
	r.pages = append(r.pages, recentMiss{key: k, rest: rest})
}

// isDense reports whether later reads have asked for enough of the recent pages.
func (r *recentMisses) isDense() bool {
	rest, used := 0, 0
	for _, p := range r.pages {
		rest, used = rest+p.rest, used+p.used
	}
	return used > rest/denseDivisor
}
