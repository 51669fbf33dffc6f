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

// maxScanned ends a page that finds little, such as one of a file that was appended to for days.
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
	// Each is the newest interval that is left in one range of the index.
	var batched uint64
	indexed, err := q.newestIndexed(q.v, q.by, q.path, from, first)
	if q.path != "" && err == nil {
		batched, err = q.newestIndexed(q.v, "", contents(parent(q.path)), from, first)
	}
	for interval := max(indexed, batched); interval != 0 && err == nil; interval = max(indexed, batched) {
		var records []*record
		if records, err = q.records(interval, batched == interval); err != nil || !fn(interval, records) {
			break
		}
		if indexed == interval {
			if indexed, err = q.before(interval, records); err == nil {
				indexed, err = q.newestIndexed(q.v, q.by, q.path, max(indexed, first-1), first)
			}
		}
		if batched == interval && err == nil {
			batched, err = q.newestIndexed(q.v, "", contents(parent(q.path)), interval-1, first)
		}
	}
	return err
}

// before returns the next older interval to read. If the path is a file that one author
// kept writing, that is where those writes began.
func (q *query) before(interval uint64, records []*record) (uint64, error) {
	if !q.onlyLast || len(records) != 1 || !records[0].Superseded || records[0].path() != q.path {
		return interval - 1, nil
	}
	began, err := q.firstKept(q.v, records[0].First+1)
	return min(began, interval-1), err
}

// newestIndexed returns the highest interval between two that has an indexKey, or 0.
func (t *Timeline) newestIndexed(v kv.View, author, path string, newest, oldest uint64) (interval uint64, err error) {
	err = v.Scan(t.indexKey(author, path, newest), t.indexKey(author, path, oldest-1), func(key, _ []byte) bool {
		interval = intervalOf(key)
		return false
	})
	return interval, err
}

// records returns the selected records of an interval. batched says that the directory above the path has a batch.
func (q *query) records(interval uint64, batched bool) (records []*record, err error) {
	collect := func(b *batch) {
		for _, r := range b.records {
			if r.Time >= q.since && (q.by == "" || r.Author == q.by || r.Via == q.by) && within(r.path(), q.path) {
				records = append(records, r)
			}
		}
	}
	at := func(suffix string) []byte { return q.recordsKey(interval, q.path+suffix) }
	if batched {
		var b *batch
		if b, err = loadBatch(q.v, q.batchKey(interval, parent(q.path))); b != nil {
			collect(b)
		}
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
	return records, err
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
