package history

import (
	"cmp"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// maxPagesRead ends a reply early, with a cursor, if it has read many pages and found little.
// That happens only if the index cannot narrow the search: at a full node, or for a very deep path.
const maxPagesRead = 1 << 12

// query is a meta.Selection with clean paths, in which the root is "".
type query struct {
	*Timeline
	v          kv.View
	by         string
	path, root string

	since, until   int64       // bounds by time
	oldest, newest *cursor     // bounds by entry, or nil
	lastTime       int64       // of the entry at newest
	undone         []entrySpan // the records that steps leaves out

	account   string          // see meta.TimelineCall.Account
	onlyLast  bool            // superseded writes are not needed, as in a listing
	unhidden  map[uint64]bool // the positions of the superseded writes that are needed despite onlyLast
	pagesRead int
}

func clean(p meta.RawPath) string { return strings.TrimSuffix(path.Clean("/"+string(p)), "/") }

func within(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

func (t *Timeline) newQuery(v kv.View, s meta.Selection) (query, error) {
	q := query{Timeline: t, v: v, by: s.By, path: clean(cmp.Or(s.Path, s.Root)), root: clean(s.Root)}
	if !within(q.path, q.root) {
		return q, errs.E("", errs.Access, fmt.Sprintf("%.200q is outside the subtree %q", q.path, q.root), nil).WithHint("give the path from the root of the drive")
	}
	err := q.setBounds(s)
	return q, err
}

// selects ignores the bounds, because the records next to a bound tell whether it can be met.
func (q *query) selects(r *record) bool {
	return within(r.path(), q.path) && (q.by == "" || r.isBy(q.by))
}

// cursor is a place in a listing. It is the sort key of the next record, and not a count, so
// records that are added or expire between two pages of the listing do not shift it.
type cursor struct {
	interval uint64
	time     int64
	position uint64
}

const cursorFormat = "%d.%d.%d"

func startOfInterval(n uint64) cursor { return cursor{interval: n, time: math.MaxInt64} }

func cursorAt(r *record) cursor { return cursor{r.Interval, r.Time, r.position} }

func (c cursor) String() string { return fmt.Sprintf(cursorFormat, c.interval, c.time, c.position) }

// compare puts the newest first.
func (c cursor) compare(d cursor) int {
	return cmp.Or(cmp.Compare(d.interval, c.interval), cmp.Compare(d.time, c.time), cmp.Compare(d.position, c.position))
}

func newestFirst(a, b *record) int { return cursorAt(a).compare(cursorAt(b)) }

// Read returns one page of the listing of a history that is on, newest change first. It shows a
// rename once, and a series of writes to a file or a save by rename as one write.
func (t *Timeline) Read(v kv.View, call *meta.TimelineCall) (*meta.TimelineReply, error) {
	return t.readBefore(v, call, t.Next)
}

// readBefore is Read for the log as it was when its next position was end.
func (t *Timeline) readBefore(v kv.View, call *meta.TimelineCall, end uint64) (*meta.TimelineReply, error) {
	q, queryErr := t.newQuery(v, call.Selection)
	status, err := t.Status(v)
	if err := cmp.Or(queryErr, err); err != nil {
		return nil, err
	}
	if q.unhidden, err = t.supersededFrom(v, end); err != nil {
		return nil, err
	}
	from := startOfInterval(t.Last)
	if _, err := fmt.Sscanf(call.Cursor, cursorFormat, &from.interval, &from.time, &from.position); call.Cursor != "" && err != nil {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%.40q is not a cursor", call.Cursor), nil).WithHint("pass the one from the previous page")
	}
	reply := &meta.TimelineReply{Entries: []meta.TimelineEntry{}, Start: status.Start}
	limit := min(cmp.Or(max(call.Limit, 0), meta.DefaultTimelinePage), meta.MaxTimelinePage)
	q.onlyLast, q.account = true, call.Account
	return reply, q.each(from.interval, func(interval uint64, records []*record) bool {
		if q.pagesRead > maxPagesRead && interval < from.interval {
			reply.Cursor = startOfInterval(interval).String()
			return false
		}
		slices.SortFunc(records, newestFirst)
		for _, r := range records {
			hidden := r.position >= end || r.Superseded && !q.unhidden[r.position] || r.Departure && (r.isSave() || within(string(r.Path), q.path))
			if hidden || cursorAt(r).compare(from) < 0 || !q.isInBounds(r) && !q.beganInBounds(r) {
				continue
			}
			if len(reply.Entries) == limit {
				reply.Cursor = cursorAt(r).String()
				return false
			}
			reply.Entries = append(reply.Entries, q.visible(r))
		}
		return true
	})
}

// visible returns an entry as the caller may see it. A caller in a subtree must not learn paths outside it,
// so a rename out of the subtree becomes a removal, and a rename into it a creation. visible also
// separates the actor from the author.
func (q *query) visible(r *record) meta.TimelineEntry {
	e := r.TimelineEntry
	e.ID = r.id()
	switch {
	case r.isSave():
		e.Op, e.OldPath = meta.Written, ""
	case !within(string(e.Path), q.root):
		e.Op, e.Path, e.OldPath = meta.Removed, e.OldPath, ""
	case e.Op == meta.Renamed && !within(string(e.OldPath), q.root):
		e.Op, e.OldPath = meta.Created, ""
	}
	if author, _, found := strings.Cut(e.Author, below); found {
		e.Actor = PublicName(e.Author)
		if q.account == author || q.account == "" && q.root == "" {
			e.Actor = FullName(e.Author)
		}
		e.Author = author
	}
	e.Path = cmp.Or(e.Path, "/")
	return e
}

func formatTime(t int64) string { return time.Unix(0, t).UTC().Format(time.RFC3339) }
