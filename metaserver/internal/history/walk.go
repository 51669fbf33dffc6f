package history

import (
	"cmp"
	"slices"
	"strings"
)

// each calls fn with the records of the query's author and path in each interval, from the interval from to older ones, until
// fn returns false. The records are sorted by path, and then by position. each skips most intervals
// without selected records, but fn may get an empty list.
func (q *query) each(from uint64, fn func(interval uint64, records []*record) bool) error {
	first, err := q.firstInterval()
	if err != nil || from < first {
		return err
	}
	start, startErr := q.start(q.v, first)
	end, err := q.start(q.v, min(from, q.Last)+1)
	if err := cmp.Or(startErr, err); err != nil || start == end {
		return err
	}
	paths := indexedPaths(nil, q.path)
	w := walk{query: q, fn: fn, start: start, end: end}
	for position := range q.unhidden { // the index lacks them
		w.add(position / pageRecords)
	}
	s := search{q.Timeline, q.v, hashOf(q.by, paths[len(paths)-1]), start / pageRecords, (end - 1) / pageRecords, w.visit}
	more, err := s.run()
	if more {
		more, err = w.readDownTo(0)
	}
	if more {
		w.endInterval()
	}
	return err
}

// walk reads pages from newer to older, and gathers the selected records by interval. The pages come from
// two sources: the index, and the links to superseded writes, which the index lacks. pending merges
// the two into one order. The methods that return a bool report whether fn wants more.
type walk struct {
	*query
	fn         func(interval uint64, records []*record) bool
	start, end uint64   // the range of positions to read
	pending    []uint64 // pages to read, in ascending order

	interval uint64
	records  []*record
}

func (w *walk) add(page uint64) {
	if i, found := slices.BinarySearch(w.pending, page); !found {
		w.pending = slices.Insert(w.pending, i, page)
	}
}

// visit reads a page that the index has found, after the newer pages that are pending.
func (w *walk) visit(page uint64) (bool, error) {
	w.add(page)
	return w.readDownTo(page)
}

// readDownTo reads the pending pages whose number is at least oldest.
func (w *walk) readDownTo(oldest uint64) (bool, error) {
	for n := len(w.pending); n > 0 && w.pending[n-1] >= oldest; n = len(w.pending) {
		p, err := w.loadPage(w.v, w.pending[n-1])
		w.pending, w.pagesRead = w.pending[:n-1], w.pagesRead+1
		if err != nil || !w.read(p) {
			return false, err
		}
	}
	return true, nil
}

func (w *walk) read(p *page) bool {
	for i := range slices.Backward(p.records) {
		r := &p.records[i]
		if r.position < w.start || r.position >= w.end {
			continue
		}
		if r.Interval != w.interval && !w.endInterval() {
			return false
		}
		w.interval = r.Interval
		if !w.selects(r) {
			continue
		}
		w.records = append(w.records, r)
		if !w.onlyLast && r.Continues >= w.start && r.Continues/pageRecords < p.number { // the index lacks that page
			w.add(r.Continues / pageRecords)
		}
	}
	return true
}

// endInterval passes the gathered records to fn.
func (w *walk) endInterval() bool {
	records := w.records
	w.records = nil
	slices.SortFunc(records, func(a, b *record) int {
		return cmp.Or(strings.Compare(a.path(), b.path()), cmp.Compare(a.position, b.position))
	})
	return w.interval == 0 || w.fn(w.interval, records)
}
