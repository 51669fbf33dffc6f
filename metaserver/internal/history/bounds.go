package history

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// A selection may begin and end at a time or at an entry. The ID of an entry is the position of its
// last record. As a bound it divides the log where a listing shows that entry, and a merge is never divided.
//
// A bound may lie inside an interval. That is exact as long as each path has its changes of that interval
// on one side, because the checkpoints around the interval then hold the path's states before and after them.

// entrySpan is the part of a listing that an entry takes, from its oldest to its newest record.
type entrySpan struct {
	oldest, newest cursor
	time           int64
}

// recordAt returns nil if the record has expired, or does not exist yet.
func (t *Timeline) recordAt(v kv.View, position uint64) (*record, error) {
	p, err := t.loadPage(v, position/pageRecords)
	if r := p.at(position); err == nil && r != nil && r.Interval >= t.First {
		return r, nil
	}
	return nil, err
}

// spanOf returns the span of an entry. For a change of a merge, it is the span of the whole merge.
func (q *query) spanOf(id meta.EntryID) (*entrySpan, error) {
	if id == 0 {
		return nil, nil
	} else if uint64(id) >= q.Next {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("the log has no entry %s", id), nil).WithHint("`agentdrive drive log` lists the IDs")
	}
	r, err := q.recordAt(q.v, uint64(id))
	if r == nil {
		return nil, cmp.Or[error](err, errs.E("", errs.Range, fmt.Sprintf("the entry %s has expired", id), nil).WithHint("give a later entry, or use a snapshot"))
	}
	s := &entrySpan{cursorAt(r), cursorAt(r), r.Time}
	switch {
	case r.Via != "":
		first, startErr := q.startOf(q.v, r.Interval, nil)
		next, err := q.nextState(q.v, r.Interval)
		return &entrySpan{cursor{interval: first}, startOfInterval(next - 1), r.Time}, cmp.Or(startErr, err)
	case r.Departure:
		s.newest.position++
	case r.Op == meta.Renamed:
		s.oldest.position--
	case r.writesInode() || r.addsName():
		err = q.includeOtherNames(s, r)
	}
	return s, err
}

// nextState returns the first checkpoint after an interval that is no repetition, or Last+1 for the live drive.
func (t *Timeline) nextState(v kv.View, interval uint64) (uint64, error) {
	for interval++; interval <= t.Last; interval++ {
		if cp, err := t.checkpoint(v, interval); err != nil || !cp.Continues {
			return interval, err
		}
	}
	return interval, nil
}

// setBounds resolves the bounds of a selection.
func (q *query) setBounds(s meta.Selection) error {
	first, firstErr := q.spanOf(s.SinceID)
	last, err := q.spanOf(s.UntilID)
	if err := cmp.Or(firstErr, err); err != nil {
		return err
	}
	q.since, q.until = s.Since, cmp.Or(s.Until, math.MaxInt64)
	start := q.since
	if first != nil {
		q.oldest, start = &first.oldest, first.time
	}
	if last != nil {
		q.newest, q.lastTime = &last.newest, last.time
	}
	reversed := start > q.until || last != nil && (q.since > last.time || first != nil && first.oldest.compare(last.newest) < 0)
	if reversed {
		return errs.E("", errs.Invalid, "the end of the selection lies before its start", nil).WithHint("exchange --since and --until")
	}
	return nil
}

func (q *query) isTooOld(r *record) bool {
	return r.Time < q.since || q.oldest != nil && cursorAt(r).compare(*q.oldest) > 0
}

func (q *query) isTooNew(r *record) bool {
	return r.Time > q.until || q.newest != nil && cursorAt(r).compare(*q.newest) < 0
}

func (q *query) isInBounds(r *record) bool { return !q.isTooOld(r) && !q.isTooNew(r) }

// beganInBounds reports whether a series of writes that has gone on after the selection's end has a write before that end.
func (q *query) beganInBounds(r *record) bool {
	if r.Op != meta.Written || r.Continues == 0 || q.isTooOld(r) {
		return false
	}
	return r.First <= q.until && (q.newest == nil || r.First <= q.lastTime)
}

// firstInterval returns the oldest interval that may have a selected change.
func (q *query) firstInterval() (uint64, error) {
	first, err := q.firstKept(q.v, q.since)
	if q.oldest != nil {
		first = max(first, q.oldest.interval)
	}
	return first, err
}

// dividedPath returns a path whose changes in one interval lie on both sides of a bound. The history
// then lacks the state of that path at the bound. records are those of the interval, sorted by path.
func (q *query) dividedPath(records []*record) (path string, found bool, _ error) {
	var previous *record
	for _, r := range records {
		if r.isTemporary() {
			continue
		}
		if previous != nil && previous.path() == r.path() && q.isInBounds(previous) != q.isInBounds(r) {
			return r.path(), true, nil
		}
		previous = r
		if r.First >= q.since && r.Time <= q.until || r.Time < q.since || r.First > q.until {
			continue
		}
		cp, err := q.checkpoint(q.v, r.Interval) // First may be the time of a write in an earlier interval
		if began := max(r.First, cp.Taken); err != nil || began < q.since || began <= q.until && r.Time > q.until {
			return r.path(), true, err
		}
	}
	path, found = q.dividedFile(records)
	return path, found, nil
}

// notKept says that the history lacks the state of a path at a bound.
func notKept(path string) string {
	return fmt.Sprintf("%.200q changed just before and just after that point, and the history has not kept its state in between", cmp.Or(path, "/"))
}

// errInexact refuses a bound that cannot be met. It names the times of the checkpoints around the interval, which can.
func (t *Timeline) errInexact(v kv.View, interval uint64, path string) error {
	before, err := t.checkpoint(v, interval)
	after := checkpoint{Changed: t.Changed}
	if interval < t.Last && err == nil {
		after, err = t.checkpoint(v, interval+1)
	}
	format := func(t int64) string { return time.Unix(0, t+1).UTC().Format(time.RFC3339Nano) }
	return cmp.Or[error](err, errs.E("", errs.Range, notKept(path)+"; nothing has changed", nil).
		WithHint(fmt.Sprintf("the nearest times that can be met are %s and %s", format(before.Changed), format(after.Changed))))
}
