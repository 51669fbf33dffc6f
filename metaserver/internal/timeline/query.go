package timeline

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// maxScanned ends a page that finds little, such as one with the first records of writes that earlier pages have listed.
const maxScanned = 16 * maxRecords

// query is a meta.Selection with clean paths, in which the root is "".
type query struct {
	*Timeline
	v          kv.View
	by         string
	since      int64
	path, root string
	onlyLast   bool // of repeated writes, the earlier records may be left out
}

func clean(p meta.RawPath) string { return strings.TrimSuffix(path.Clean("/"+string(p)), "/") }

func within(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

func (t *Timeline) newQuery(v kv.View, s meta.Selection) (query, error) {
	q := query{t, v, s.By, s.Since, clean(cmp.Or(s.Path, s.Root)), clean(s.Root), false}
	if !within(q.path, q.root) {
		return q, errs.E("", errs.Access, fmt.Sprintf("%.200q is outside the subtree %q", q.path, q.root), nil).WithHint("give the path from the root of the drive")
	}
	return q, nil
}

// each calls fn with the selected records of each interval that may have some, until it returns false.
// It goes from the interval from to older ones.
func (q *query) each(from uint64, fn func(interval uint64, records []*record) bool) error {
	first, err := q.firstKept(q.v, q.since)
	if err != nil || from < first {
		return err
	}
	w := walk{query: q, first: first}
	if err := cmp.Or(w.followIndex(from), w.followBatches(from, unindexedBatches)); err != nil {
		return err
	}
	for len(w.pending) > 0 {
		interval := w.pending[len(w.pending)-1]
		w.pending = w.pending[:len(w.pending)-1]
		records, batched, err := q.records(interval)
		if err != nil || !fn(interval, records) {
			return err
		}
		if err := w.follow(interval, records, batched); err != nil {
			return err
		}
	}
	return nil
}

// walk has the intervals that a query knows to read.
type walk struct {
	*query
	first   uint64   // the oldest that matters
	pending []uint64 // in ascending order
	indexed uint64   // the last that the index has given
}

func (w *walk) add(intervals ...uint64) {
	for _, interval := range intervals {
		if i, found := slices.BinarySearch(w.pending, interval); !found && interval >= w.first {
			w.pending = slices.Insert(w.pending, i, interval)
		}
	}
}

// follow adds what comes before an interval that has been read.
func (w *walk) follow(interval uint64, records []*record, batched bool) (err error) {
	for _, r := range records {
		if !w.onlyLast {
			w.add(r.Continues)
		}
	}
	if interval == w.indexed {
		err = w.followIndex(interval - 1)
	}
	if batched && err == nil {
		err = w.followBatches(interval-1, 1)
	}
	return err
}

func (w *walk) followIndex(from uint64) error {
	intervals, err := w.newestIndexed(w.v, subject{w.by, w.path}, from, w.first, 1)
	if len(intervals) > 0 {
		w.indexed = intervals[0]
		w.add(w.indexed)
	}
	return err
}

// followBatches adds batches of the directory above the path.
func (w *walk) followBatches(from uint64, count int) error {
	if w.path == "" {
		return nil
	}
	intervals, err := w.newestIndexed(w.v, subject{"", contents(parent(w.path))}, from, w.first, count)
	w.add(intervals...)
	return err
}

// records returns the selected records of an interval. batched says that the batch of the directory above the path has one.
func (q *query) records(interval uint64) (records []*record, batched bool, err error) {
	collect := func(b *batch) {
		for _, r := range b.records {
			if r.Time >= q.since && (q.by == "" || r.Author == q.by || r.Via == q.by) && within(r.path(), q.path) {
				records = append(records, r)
			}
		}
	}
	at := func(suffix string) []byte { return q.recordsKey(interval, q.path+suffix) }
	if q.path != "" {
		var b *batch
		if b, err = loadBatch(q.v, q.batchKey(interval, parent(q.path))); b != nil {
			collect(b)
		}
		batched = len(records) > 0
	}
	if err == nil {
		err = scanBatches(q.v, at("\x00"), at("\x01"), collect)
	}
	if err == nil {
		err = scanBatches(q.v, at("/"), at("0"), collect)
	}
	slices.SortFunc(records, func(a, b *record) int {
		return cmp.Or(strings.Compare(a.path(), b.path()), cmp.Compare(a.position, b.position))
	})
	return records, batched, err
}

// Read returns a page of a timeline that is on.
func (t *Timeline) Read(v kv.View, call *meta.TimelineCall) (*meta.TimelineReply, error) {
	q, queryErr := t.newQuery(v, call.Selection)
	status, err := t.Status(v)
	if err := cmp.Or(queryErr, err); err != nil {
		return nil, err
	}
	from, skip := t.Last, 0
	if _, err := fmt.Sscanf(call.Cursor, "%d.%d", &from, &skip); call.Cursor != "" && (err != nil || skip < 0) {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%.40q is not a cursor", call.Cursor), nil).WithHint("pass the one from the previous page")
	}
	reply := &meta.TimelineReply{Entries: []meta.TimelineEntry{}, Start: status.Start}
	limit, scanned := min(cmp.Or(max(call.Limit, 0), meta.DefaultTimelinePage), meta.MaxTimelinePage), 0
	q.onlyLast = true
	return reply, q.each(from, func(interval uint64, records []*record) bool {
		if scanned++; scanned > maxScanned {
			reply.Cursor = fmt.Sprint(interval, ".0")
			return false
		}
		slices.SortFunc(records, func(a, b *record) int {
			return cmp.Or(cmp.Compare(b.Time, a.Time), cmp.Compare(b.position, a.position))
		})
		for i, r := range records {
			if len(reply.Entries) == limit || scanned >= maxScanned {
				reply.Cursor = fmt.Sprint(interval, ".", i)
				return false
			}
			scanned++
			if (interval != from || i >= skip) && !r.Superseded && !(r.Departure && within(string(r.Path), q.path)) {
				reply.Entries = append(reply.Entries, q.visible(r.TimelineEntry))
			}
		}
		return true
	})
}

// visible hides the end of a rename that is outside the root.
func (q *query) visible(e meta.TimelineEntry) meta.TimelineEntry {
	switch {
	case !within(string(e.Path), q.root):
		e.Op, e.Path, e.OldPath = meta.Removed, e.OldPath, ""
	case e.Op == meta.Renamed && !within(string(e.OldPath), q.root):
		e.Op, e.OldPath = meta.Created, ""
	}
	e.Path = cmp.Or(e.Path, "/")
	return e
}

func formatTime(t int64) string { return time.Unix(0, t).UTC().Format(time.RFC3339) }

// StateAt returns the newest state that has no change after a time, and the latest time up to that at which the drive had it.
func (t *Timeline) StateAt(v kv.View, s meta.Selection, at int64) (revert *tree.Revert, had int64, _ error) {
	q, queryErr := t.newQuery(v, s)
	next, err := t.search(v, func(m moment) bool { return m.Changed > at })
	if err := cmp.Or(queryErr, err); err != nil {
		return nil, 0, err
	}
	m, err := t.moment(v, max(next-1, t.First))
	if next == t.First && err == nil {
		err = errs.E("", errs.Range, "the history starts at "+formatTime(m.Changed), nil).WithHint("give a later time, or use a snapshot")
	}
	if at >= t.Changed {
		m = moment{Taken: at}
	}
	return &tree.Revert{Root: q.root, Path: q.path, From: &tree.Space{Layer: t.Layer, Pin: m.Pin}}, min(at, m.Taken), err
}
