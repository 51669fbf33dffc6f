package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Reversal is what an undo, a restore or a redo must do, and what its reply says about that.
type Reversal struct {
	*tree.Revert
	Moment  int64  // see meta.RevertCall
	Warning string // says that a time is not met exactly
	Redone  string // see meta.MergeReply
}

// Restore returns the restore of a path to the time or the entry of a call.
func (t *Timeline) Restore(v kv.View, call *meta.RevertCall) (Reversal, error) {
	q, err := t.newQuery(v, meta.Selection{Path: call.Path, Root: call.Root, UntilID: call.AtID})
	if err != nil {
		return Reversal{}, err
	}
	var r Reversal
	if call.AtID != 0 {
		r, err = q.restoreToEntry()
	} else {
		r, err = q.restoreToTime(call.At, call.Exact)
	}
	if err == nil && call.Exact && r.Warning != "" {
		return Reversal{}, errs.E("", errs.Range, r.Warning, nil).WithHint("choose another state, or do not ask for an exact one")
	}
	return r, err
}

// restoreFrom returns the restore from a checkpoint, or from the live drive for Last+1.
func (q *query) restoreFrom(n uint64, had int64) (_ Reversal, err error) {
	var cp checkpoint
	if n <= q.Last {
		cp, err = q.checkpoint(q.v, n)
	}
	r := Reversal{Revert: &tree.Revert{Root: q.root, Path: q.path, From: &tree.Space{Layer: q.Layer, Pin: cp.Pin}}, Moment: had}
	if n <= q.Last && err == nil {
		r.Warning, err = q.warnOfUnsentData(n, *r.From)
	}
	return r, err
}

// warnOfUnsentData returns a warning if a file is empty in the version at the start of an interval, and was removed
// right afterwards. A mount holds data back briefly, and drops all but the smallest if the file is removed meanwhile.
func (q *query) warnOfUnsentData(interval uint64, version tree.Space) (string, error) {
	unbounded := *q
	unbounded.newest = nil
	records, err := unbounded.recordsOf(interval)
	for _, r := range records {
		if r.Op != meta.Removed || r.Dir || r.Via != "" {
			continue
		}
		if a, err := version.ResolvePath(q.v, string(r.Path)); err == nil && a.IsRegular() && a.Size == 0 && r.Time-a.Ctime < int64(time.Second) {
			return fmt.Sprintf("%q is empty in that state; it was removed within a second, so its mount may never have sent its data", r.Path), nil
		}
	}
	return "", err
}

// recordsOf returns the records of one interval at and below the query's path.
func (q *query) recordsOf(interval uint64) (records []*record, _ error) {
	one := *q
	one.oldest = &cursor{interval: interval}
	err := one.each(interval, func(_ uint64, found []*record) bool {
		records = found
		return false
	})
	return records, err
}

// restoreToTime uses the newest checkpoint that has no change after the time at, or the live drive if nothing has
// changed since. If the path had its last change of the following interval before that time, it uses the next checkpoint.
//
// For example, a checkpoint was taken at 10:00:00, and /f is written at 10:00:01 and at 10:00:04. A restore
// of /f to 10:00:03 gets the state of 10:00:00, with a warning. If /g is written at 10:00:04 instead, the restore is exact.
func (q *query) restoreToTime(at int64, exact bool) (Reversal, error) {
	next, searchErr := q.search(q.v, func(cp checkpoint) bool { return cp.Changed > at })
	interval := max(next-1, q.First)
	cp, err := q.checkpoint(q.v, interval)
	switch err = cmp.Or(searchErr, err); {
	case err != nil:
		return Reversal{}, err
	case next == q.First:
		why := strings.TrimSuffix("the history starts at "+formatTime(cp.Changed)+"; "+q.Warning(at), "; ")
		return Reversal{}, errs.E("", errs.Range, why, nil).WithHint("give a later time, or use a snapshot")
	case at >= q.Changed:
		return q.restoreFrom(q.Last+1, at)
	}
	records, err := q.recordsOf(interval)
	if err != nil {
		return Reversal{}, err
	}
	missed := slices.IndexFunc(records, func(r *record) bool { return r.Via == "" && max(r.First, cp.Taken) <= at })
	switch {
	case missed < 0:
		return q.restoreFrom(interval, at)
	case !slices.ContainsFunc(records, func(r *record) bool { return r.Time > at }):
		return q.restoreFrom(interval+1, at)
	}
	r, err := q.restoreFrom(interval, min(at, cp.Taken))
	if _, findErr := r.From.ResolvePath(q.v, cmp.Or(q.path, "/")); exact || errs.Is(findErr, errs.NotExist) { // then the older state is no substitute
		return Reversal{}, q.errInexact(q.v, interval, q.path)
	}
	r.Warning = notKept(q.path) + "; the restore uses the state of " + formatTime(r.Moment)
	return r, err
}

// restoreToEntry returns the path to its state after the query's last entry. No checkpoint has that state
// if the entry's interval has changes below the path both before and after the entry. The restore is then
// an undo of all later changes of the path, by any author.
func (q *query) restoreToEntry() (Reversal, error) {
	end := *q.newest
	records, err := q.recordsOf(end.interval)
	switch {
	case err != nil:
		return Reversal{}, err
	case !slices.ContainsFunc(records, func(r *record) bool { return q.isTooNew(r) || r.isTemporary() && isSavedLater(r, records) }):
		return q.restoreFrom(end.interval+1, q.lastTime)
	case !slices.ContainsFunc(records, q.isInBounds):
		return q.restoreFrom(end.interval, q.lastTime)
	}
	// An undo follows renames, but a restore must change nothing outside its path.
	later := *q
	end.position++
	later.oldest, later.newest, later.root = &end, nil, q.path
	r, err := later.steps(true)
	if errs.Is(err, errs.Access) || err == nil && q.hasMovedSince(r.Steps[0].After) {
		return Reversal{}, q.errInexact(q.v, end.interval, q.path)
	} else if err == nil {
		r.Root, r.Moment, r.IsRestore = q.root, q.lastTime, true
	}
	return r, err
}

// hasMovedSince reports whether the directory that had the query's path in a version now has another path.
func (q *query) hasMovedSince(version tree.Space) bool {
	dir, err := version.ResolvePath(q.v, cmp.Or(q.path, "/"))
	if err != nil || q.path == "" {
		return false
	}
	now, deleted, err := tree.Space{Layer: q.Layer}.PathWithin(q.v, "/", dir.Ino)
	return err == nil && !deleted && now != "" && clean(meta.RawPath(now)) != q.path
}

// isSavedLater reports whether the rename of a temporary file is missing from the records of its interval.
func isSavedLater(temporary *record, records []*record) bool {
	return !slices.ContainsFunc(records, func(r *record) bool { return r.isSave() && r.Continues == temporary.position })
}
