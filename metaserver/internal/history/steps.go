package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Steps returns the selected changes of an author, for an undo or a diff. Each interval with such
// changes becomes a step: the changed paths, and the checkpoints before and after them.
//
// For example, A has written /a in interval 1, and /a and /b in interval 4, which is the newest. The
// steps are /a from checkpoint 1 to checkpoint 2, and /a and /b from checkpoint 4 to the live drive.
//
// If a bound cannot be met exactly, the result has a warning. With exact, or with a bound by entry, that is an error.
func (t *Timeline) Steps(v kv.View, s meta.Selection, exact bool) (Reversal, error) {
	q, err := t.newQuery(v, s)
	if err != nil {
		return Reversal{}, err
	}
	if s.Since != 0 && s.Since <= t.Expired {
		why := cmp.Or(t.Warning(s.Since), "the history up to "+formatTime(t.Expired)+" has expired, with the versions from that time")
		return Reversal{}, errs.E("", errs.Range, why, nil).WithHint("give a later time, or none")
	}
	return q.steps(exact || s.SinceID != 0 || s.UntilID != 0)
}

func (q *query) steps(exact bool) (result Reversal, _ error) {
	selected := selection{query: *q, paths: map[uint64][]string{}, written: map[uint64][]meta.Ino{}, merges: map[uint64]bool{}}
	var failed error
	err := q.each(q.Last, func(interval uint64, records []*record) bool {
		path, divided, err := q.dividedPath(records)
		failed = err
		if divided && exact && err == nil {
			failed = q.errInexact(q.v, interval, path)
		} else if divided {
			result.Warning = notKept(path) + fmt.Sprintf("; up to %v of its changes may be on the wrong side", meta.HistoryInterval)
		}
		if failed == nil {
			failed = selected.addInterval(interval, records)
		}
		return failed == nil
	})
	if err = cmp.Or(err, failed); err == nil {
		result.Revert, err = selected.revert()
	}
	return result, err
}

// selection gathers the paths of a query's records.
type selection struct {
	query
	paths   map[uint64][]string   // by interval
	written map[uint64][]meta.Ino // by interval
	merges  map[uint64]bool       // the intervals that hold a merge
	count   int
}

// addInterval selects those records of an interval that are within the bounds.
func (s *selection) addInterval(interval uint64, records []*record) (err error) {
	records = slices.DeleteFunc(records, func(r *record) bool { return !s.isInBounds(r) || r.isTemporary() || s.isUndone(r) })
	for _, r := range records {
		if err := s.add(interval, r); err != nil {
			return err
		}
		s.merges[interval] = r.Via != ""
	}
	s.written[interval], err = s.writtenInodes(interval, records)
	return err
}

// add selects the paths of a record. A rename selects both of its paths, also if one is outside the query's path.
func (s *selection) add(interval uint64, r *record) error {
	from, to := string(cmp.Or(r.OldPath, r.Path)), string(r.Path)
	switch {
	case r.Truncated:
		return errs.E("", errs.NameTooLong, fmt.Sprintf("a changed path below %.200q is longer than %d bytes", r.Path, meta.MaxPath), nil).WithHint("choose another path")
	case !within(from, s.root) || !within(to, s.root):
		return errs.E("", errs.Access, fmt.Sprintf("%.200q was moved into or out of the subtree", r.path()), nil).WithHint("use access to the whole drive")
	case r.isSave():
		if err := s.addTemporary(interval, r); err != nil {
			return err
		}
	case !within(from, s.path) && !r.Dir && r.Via == "":
		if err := s.addCreation(interval, r); err != nil {
			return err
		}
	}
	return s.addPaths(interval, slices.Compact([]string{to, from})...)
}

func (s *selection) addPaths(interval uint64, paths ...string) error {
	s.paths[interval] = append(s.paths[interval], paths...)
	if s.count += len(paths); s.count > meta.MaxChangedPaths {
		return errs.E("", errs.TooBig, fmt.Sprintf("more than %d changes are selected", meta.MaxChangedPaths), nil).WithHint("limit them by time or path")
	}
	return nil
}

// addTemporary selects the creation of a save's temporary file, which may lie in the interval before the save.
func (s *selection) addTemporary(interval uint64, save *record) error {
	if save.Departure && within(string(save.Path), s.path) { // the arrival is selected too
		return nil
	}
	created, err := s.recordAt(s.v, save.Continues)
	if created == nil || created.Interval == interval {
		return err
	}
	return s.addPaths(created.Interval, created.path())
}

// addCreation selects the earlier changes of a file that was renamed into the query's path, if the
// same author has created the file and nobody else has changed it. For example, an editor saves /f by
// writing /f.tmp and renaming it. An undo of /f that took back only the rename would leave /f.tmp behind.
func (s *selection) addCreation(renamed uint64, rename *record) error {
	old := s.query
	old.by, old.path = "", string(rename.OldPath)
	var intervals []uint64
	var created bool
	err := old.each(renamed, func(interval uint64, records []*record) bool {
		for _, r := range slices.Backward(records) {
			if r.path() != old.path || old.isTooOld(r) || interval == renamed && r.position >= rename.position-1 { // the departure, or later
				continue
			} else if r.Ino != rename.Ino || r.Author != rename.Author || r.Op == meta.Renamed {
				return false
			}
			if intervals, created = append(intervals, interval), r.Op == meta.Created; created {
				return false
			}
		}
		return true
	})
	for i := 0; created && i < len(intervals) && err == nil; i++ {
		err = s.addPaths(intervals[i], old.path)
	}
	return err
}

// revert orders the steps by time. The intervals of one large merge have the same checkpoints, and become one step.
func (s *selection) revert() (*tree.Revert, error) {
	revert := &tree.Revert{Root: s.root, Path: s.path}
	for _, interval := range slices.Sorted(maps.Keys(s.paths)) {
		step, err := s.step(interval)
		if err != nil {
			return nil, err
		}
		if n := len(revert.Steps) - 1; n >= 0 && revert.Steps[n].Before == step.Before && revert.Steps[n].After == step.After {
			revert.Steps[n].Paths = append(revert.Steps[n].Paths, step.Paths...)
		} else {
			revert.Steps = append(revert.Steps, step)
		}
	}
	return revert, nil
}

// step returns the step of one interval. It ends at the next checkpoint that is not a repetition, or at the live drive.
func (s *selection) step(interval uint64) (tree.RevertStep, error) {
	cp, err := s.checkpoint(s.v, interval)
	step := tree.RevertStep{
		Before: tree.Space{Layer: s.Layer, Pin: cp.Pin}, After: tree.Space{Layer: s.Layer}, Paths: s.paths[interval],
		Written: s.written[interval], IsMerge: s.merges[interval],
	}
	next, nextErr := s.nextState(s.v, interval)
	if err = cmp.Or(err, nextErr); next <= s.Last && err == nil {
		cp, err = s.checkpoint(s.v, next)
		step.After.Pin = cp.Pin
	}
	return step, err
}
